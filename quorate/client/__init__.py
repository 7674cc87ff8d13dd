"""The Python clients: `quorate.Client` (`sync`) and `quorate.AsyncClient` (`aio`).

Each operation is written once, as an async method in `resources` or `coordination` that calls an endpoint of
`quorate.api`. The methods await only the operations of a backend (`transport.backend`). The blocking client's backend
needs no event loop: `runner` runs the methods in the calling thread, on behalf of the wrappers in `blocking`.
`protocol` holds the I/O-free logic, and `transport` sends the requests.
"""
