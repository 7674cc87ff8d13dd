"""The wire schema of the HTTP API, shared by the server, the OpenAPI document, the clients and the test fixture.

Each module covers one resource. It defines queries (`*Query`), request bodies (`*Request`), response bodies (`*Info`)
and one `Endpoint` per operation.

Requests reject unknown fields. Responses ignore them; `compatibility` has the rules for other releases. Times are
RFC 3339 strings on the wire and timezone-aware `datetime` objects once decoded. Durations are in seconds.

This package imports only msgspec and `quorate.scheduling`. Log commands and stored records are separate types,
because they follow different compatibility rules.
"""
