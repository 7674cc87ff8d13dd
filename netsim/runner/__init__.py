"""Generate, load, run and shrink simulation scenarios, individually or in large batches (campaigns)."""
