"""The Python clients: `quorate.Client` (`sync`) and `quorate.AsyncClient` (`aio`).

Each operation is written once, as an async method in `resources` or `coordination` that calls an endpoint of
`quorate.api`. The blocking client runs those methods on a background event loop (`runner`), through the generated
wrappers in `blocking`. `protocol` holds the I/O-free logic, and `transport` sends the requests.
"""
