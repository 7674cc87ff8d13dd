"""A Django project whose existing tests run in the inline mode."""

import os
from urllib.parse import urlsplit

import django
import pymysql

import quorate.testing

quorate.testing.set_mode("inline")

SECRET_KEY = "test"
INSTALLED_APPS = ["library", "quorate.contrib.django"] + ["django_tasks"] * (django.VERSION < (6, 0))
ROOT_URLCONF = "library.urls"
STATIC_URL = "/static/"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
GREETING = "Hello"
TASKS = {"default": {"BACKEND": "quorate.contrib.django.QuorateBackend", "OPTIONS": {"ENDPOINTS": "127.0.0.1:1"}}}
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
if (url := urlsplit(os.environ.get("SUITE_DATABASE_URL", ""))).scheme:
    pymysql.install_as_MySQLdb()
    DATABASES["default"] = {
        "ENGINE": f"django.db.backends.{url.scheme.partition('+')[0]}",
        "HOST": url.hostname,
        "PORT": url.port,
        "USER": url.username,
        "NAME": url.path.removeprefix("/"),
    }
