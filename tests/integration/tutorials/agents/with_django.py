"""Django's ORM: asynchronous queries, ``atomic`` in a thread, and the ``ContentType`` cache."""

# ruff: noqa: E402 - the models need the settings
import os
from urllib.parse import urlsplit

import django
from asgiref.sync import sync_to_async
from django.conf import settings
from serving import ask, pay, serve

url = urlsplit(os.environ["DATABASE_URL"])
place = {
    "NAME": url.path[1:],
    "USER": url.username,
    "PASSWORD": url.password,
    "HOST": url.hostname,
    "PORT": url.port,
}
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **place}},
    INSTALLED_APPS=["django.contrib.contenttypes"],
)
django.setup()

from django.contrib.contenttypes.fields import GenericForeignKey
from django.contrib.contenttypes.models import ContentType
from django.core.management import call_command
from django.db import connection, models, transaction


class Order(models.Model):
    customer = models.TextField()
    item = models.TextField()
    receipt = models.TextField(null=True)
    created = models.DateTimeField(auto_now_add=True)
    updated = models.DateTimeField(auto_now=True)

    class Meta:
        app_label, db_table = "shop", "orders"


class Note(models.Model):
    customer = models.TextField()
    text = models.TextField()
    content_type = models.ForeignKey(ContentType, on_delete=models.CASCADE)
    object_id = models.PositiveBigIntegerField()
    content_object = GenericForeignKey()

    class Meta:
        app_label, db_table = "shop", "notes"


@sync_to_async
def migrate():
    if "orders" not in connection.introspection.table_names():
        call_command("migrate", verbosity=0)
        ContentType.objects.create(app_label="shop", model="order")
        with connection.schema_editor() as editor:
            editor.create_model(Order)
            editor.create_model(Note)


@sync_to_async
@transaction.atomic
def place_order(customer, item, advice):
    order, _ = Order.objects.get_or_create(customer=customer, item=item)
    Note.objects.create(customer=customer, text=advice, content_object=order)
    return order


async def answer(customer, item, history):
    earlier = [each.item async for each in Order.objects.filter(customer=customer).order_by("id")]
    order = await place_order(customer, item, await ask(history, f"{item} after {earlier}?"))
    order.receipt = await pay(customer, len(item), order.pk)
    await order.asave()
    return await ask(history, order.receipt)


serve(answer, migrate)
