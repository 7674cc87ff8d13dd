"""The Django settings of the web process and the peers."""

import os
from pathlib import Path

SECRET_KEY = "test"
ROOT_URLCONF = "shop.web"
INSTALLED_APPS = ["quorate.contrib.django"]
TASKS = {"default": {"BACKEND": "quorate.contrib.django.QuorateBackend"}}
DATABASE = Path(os.environ["SHOP_DIRECTORY"], "django.sqlite")
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": DATABASE, "OPTIONS": {"timeout": 120}}}
