from django.db import models


class Order(models.Model):
    # NEXT note = models.TextField(null=True)

    class Meta:
        db_table = "orders"


