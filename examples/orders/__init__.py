"""Process thousands of orders on three peers while the leader is killed and another peer is frozen.

The application uses only Quorate's public interfaces. The result is checked against records outside the cluster: the
payment gateway's ledger, the inventory and the shipping records.
"""
