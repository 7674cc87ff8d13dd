"""Network fault injection with TCP proxies or Linux network namespaces."""
