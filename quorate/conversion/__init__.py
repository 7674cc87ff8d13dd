"""Convert task arguments and results between Python values and JSON, according to a handler's annotations.

Invariant: no value changes silently. Encoding rejects a value unless decoding it gives an equal value of the annotated
type.

msgspec parses and formats JSON and the scalar types. This package walks containers, unions and records itself, because
`msgspec.convert` ignores unknown fields, rounds large integers, and supports neither unions of similar types nor fields
such as `x: int = None`.
"""
