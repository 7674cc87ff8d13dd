"""A driver for tooz, OpenStack's coordination library, with URLs such as `quorate://host:port,host:port`."""

from quorate.contrib.tooz.driver import QuorateDriver

__all__ = ["QuorateDriver"]
