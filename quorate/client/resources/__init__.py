"""The async methods for each API resource. `quorate.client.blocking` lists their blocking forms."""
