"""Generate, load, run and shrink scenarios, individually or in campaigns."""
