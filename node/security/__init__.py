"""TLS, the certificate authority, bearer tokens and authorization."""
