"""Settings for local development."""

import os

DEBUG = True
SECRET_KEY = "only for local development"
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.views"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
TIME_ZONE = "UTC"

DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": os.environ.get("PGDATABASE", "shop"),  # the driver reads PGHOST, PGUSER and the others itself
        "CONN_MAX_AGE": 600,
        "CONN_HEALTH_CHECKS": True,  # replaces a connection that a restart of the database has closed
        "OPTIONS": {"connect_timeout": 5},
    }
}

EMAIL_BACKEND = "django.core.mail.backends.console.EmailBackend"

SPILLWAY_ENDPOINT = os.environ.get("SPILLWAY_ENDPOINT", "http://127.0.0.1:8080")
SPILLWAY_TOKEN = os.environ.get("SPILLWAY_TOKEN")
