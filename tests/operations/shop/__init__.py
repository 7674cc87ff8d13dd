"""A small application that uses every stable feature.

The tests copy this package next to the cluster file, so it imports nothing from the checkout.
"""
