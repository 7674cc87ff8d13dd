"""A Django project whose existing tests run in the inline mode."""

import os

import django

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
if port := os.environ.get("SUITE_DATABASE_PORT"):
    DATABASES["default"] = {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "127.0.0.1",
        "PORT": port,
        "USER": "postgres",
        "NAME": "postgres",
    }
