"""The migrations of the table of transactional submissions."""
