import os
from pathlib import Path

BASE_DIR = Path(__file__).parent
SECRET_KEY = "test"
INSTALLED_APPS = ["shop"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"], "TEST": {"NAME": os.environ["TEST_DATABASE"]}}}
