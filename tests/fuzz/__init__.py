"""Boundary-value tests and fuzz targets for peer frames and file formats."""
