"""Network fault injection with TCP proxies."""
