"""Reads the settings of a Django project, without importing Django in a program that does not use it."""

import os
import sys
from typing import Any


def find_django_settings() -> Any:
    """Return the settings, or None if this process is not a part of a Django project."""
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if settings is None or not (settings.configured or os.environ.get("DJANGO_SETTINGS_MODULE")):
        return None
    return settings


def find_default_zone() -> str:
    """Return the time zone of a cron rule that names none. As in Celery, it is `TIME_ZONE` in a Django project."""
    return getattr(find_django_settings(), "TIME_ZONE", None) or "UTC"
