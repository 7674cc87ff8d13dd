"""Commands for certificates, tokens, diagnostics, backups and disaster recovery."""
