import os

SECRET_KEY = "test"
INSTALLED_APPS = ["shop", "billing", "quorate.contrib.django"]
TIME_ZONE = "Asia/Tokyo"
DATABASES = {
    alias: {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "127.0.0.1",
        "PORT": os.environ["SITE_DATABASE_PORT"],
        "USER": "postgres",
        "NAME": "postgres",
        "CONN_MAX_AGE": int(os.environ.get("SITE_CONN_MAX_AGE", "0")),
    }
    for alias in ("default", "other")
}
DATABASES["manual"] = DATABASES["default"] | {"AUTOCOMMIT": False}
BACKEND = "quorate.contrib.django.QuorateBackend"
ENDPOINTS = [os.environ["SITE_ENDPOINT"]]
TASKS = {
    "default": {"BACKEND": BACKEND, "QUEUES": ["default", "mail"], "OPTIONS": {"ENDPOINTS": ENDPOINTS}},
    "eager": {"BACKEND": BACKEND, "OPTIONS": {"ENDPOINTS": ENDPOINTS, "TRANSACTIONAL": False}},
}
try:
    import django.tasks  # noqa: F401
except ImportError:
    INSTALLED_APPS.append("django_tasks")
    TASKS["dummy"] = {"BACKEND": "django_tasks.backends.dummy.DummyBackend"}
else:
    TASKS["dummy"] = {"BACKEND": "django.tasks.backends.dummy.DummyBackend"}
