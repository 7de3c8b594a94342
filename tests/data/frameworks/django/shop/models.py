from django.db import models


class Order(models.Model):
    status = models.CharField(max_length=20, default="created")
    total = models.IntegerField()


class OutboxMessage(models.Model):
    destination = models.CharField(max_length=255)
    body = models.JSONField()
    created_at = models.DateTimeField(auto_now_add=True)
