import sys

import dj_database_url
import django
import pymysql
from django.conf import settings
from django.core.management import call_command
from django.db import transaction

pymysql.install_as_MySQLdb()
settings.configure(
    DATABASES={"default": dj_database_url.config()},
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "django.contrib.sessions", "shop"],
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    TIME_ZONE="UTC",
)
django.setup()
from shop.models import Order, OutboxMessage


@transaction.atomic
def save(order):
    order.save()
    OutboxMessage.objects.create(
        destination=f"orders.{order.status}", body={"order_id": order.id, "status": order.status, "total": order.total}
    )
    return order


if sys.argv[1] == "create":
    call_command("makemigrations", "shop", verbosity=0)
    call_command("migrate", verbosity=0)
else:
    first = save(Order(total=99))
    save(Order(total=15))
    first.status = "paid"
    save(first)
