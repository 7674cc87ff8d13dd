"""Adapters that expose Quorate through the interfaces of other libraries."""
