"""A consumer for Django. Save it as shop/management/commands/consume.py, and run `python manage.py consume`."""

import logging
import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from django.core.management.base import BaseCommand
from django.db import connection, transaction
from shop.models import Mail

from inbox import Call, Consumer, Event


@contextmanager
def django_transaction() -> Iterator[tuple[None, Call]]:
    def call(function: str, argument: str) -> str:
        with connection.cursor() as cursor:
            cursor.execute(f"select {function}(%s)", [argument])
            return str(cursor.fetchone()[0])

    if connection.errors_occurred and not connection.is_usable():
        connection.close()  # Django does that only between requests
    connection.errors_occurred = False
    connection.rollback_exc = None  # otherwise an earlier event's error becomes the cause of a later one
    with transaction.atomic(durable=True):
        yield None, call


def handle(_: None, event: Event) -> None:
    Mail.objects.create(payload=event.json())


class Command(BaseCommand):
    def handle(self, *args: object, **options: object) -> None:
        logging.basicConfig(level=logging.INFO)
        stop = threading.Event()
        for number in signal.SIGINT, signal.SIGTERM:
            signal.signal(number, lambda *_: stop.set())
        consumer = Consumer(name="email", stream="EVENTS", subjects=["events.order.placed"], transaction=django_transaction, handle=handle)
        consumer.run(stop, os.environ["NATS_URL"])
