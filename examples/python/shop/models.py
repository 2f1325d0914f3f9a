from django.db import models


class Mail(models.Model):
    payload = models.JSONField()

    class Meta:
        db_table = "mails"
