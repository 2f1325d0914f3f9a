"""The recorder for the variable ORM, which is django or sqlalchemy. See orms.go. It needs examples/python on its path."""

import contextlib
import logging
import os
import signal
import threading
import time
from urllib.parse import urlsplit

from inbox import Consumer, MalformedError

TIMEOUT = int(os.environ.get("TIMEOUT_MILLIS", "4000")) / 1000


def fail():
    raise RuntimeError("a hook has failed")


def set_up_django():
    import django
    from django.conf import settings

    url = urlsplit(os.environ["DATABASE_URL"])
    database = {"ENGINE": "django.db.backends.postgresql", "HOST": url.hostname, "PORT": url.port, "USER": url.username, "NAME": url.path[1:]}
    settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["shop"])
    django.setup()
    from django.db import connection, models, transaction

    from with_django import django_transaction

    class Effect(models.Model):
        number = models.BigAutoField(primary_key=True)
        payload = models.JSONField()

        class Meta:
            app_label = "shop"
            db_table = "effects"

    def hide_rollback(_):
        """Has a statement fail just before the commit, as a careless wrapper of the connection might."""
        def commit():
            del connection.commit
            with contextlib.suppress(Exception):
                connection.connection.execute("select 1 / 0")
            connection.commit()

        connection.commit = commit

    return django_transaction, {
        "insert": lambda _, payload: Effect.objects.create(payload=payload),
        "execute": lambda _, statement, *values: connection.cursor().execute(statement, values or None),
        "savepoint": lambda _: transaction.atomic(),
        "Commit": lambda _: transaction.commit(),
        "Rollback": lambda _: transaction.set_rollback(True),
        "hidden rollback": hide_rollback,
        "error after the commit": lambda _: transaction.on_commit(fail),
    }


def set_up_sqlalchemy():
    os.environ["DATABASE_URL"] = os.environ["DATABASE_URL"].replace("postgres:", "postgresql+psycopg:", 1)
    from sqlalchemy import BigInteger, Column, event
    from sqlalchemy.dialects.postgresql import JSONB

    from with_sqlalchemy import Base, sqlalchemy_transaction

    class Effect(Base):
        __tablename__ = "effects"
        number = Column(BigInteger, primary_key=True)
        payload = Column(JSONB)

    def execute(session, statement, *values):
        session.flush()
        session.connection().exec_driver_sql(statement, values)

    def ignore_error(session):
        with contextlib.suppress(Exception):
            execute(session, "select 1 / 0")

    return sqlalchemy_transaction, {
        "insert": lambda session, payload: session.add(Effect(payload=payload)),
        "execute": execute,
        "savepoint": lambda session: session.begin_nested(),
        "Commit": lambda session: session.commit(),
        "Rollback": lambda session: session.rollback(),
        "hidden rollback": lambda session: event.listen(session, "before_commit", ignore_error),
        "error after the commit": lambda session: event.listen(session, "after_commit", lambda _: fail()),
    }


def handle(tx, event):
    if event.type == "echo":
        logging.info("echo %s", repr((event.subject, event.header["Odd"], event.data)).encode().hex())
    orm["insert"](tx, event.json())
    match event.type:
        case "malformed":
            raise RuntimeError("check the type") from MalformedError()
        case "panic":
            raise RuntimeError("a bug")
        case "commit" | "rollback":
            orm["execute"](tx, event.type)
        case "Commit" | "Rollback" | "hidden rollback" | "error after the commit":
            orm[event.type](tx)
        case "ignored error":
            with contextlib.suppress(Exception):
                orm["execute"](tx, "select 1 / 0")
        case "slow":
            time.sleep(1.5 * TIMEOUT)
            orm["insert"](tx, event.json())
        case "refused value":
            orm["execute"](tx, "select %s::text", "\0")
        case "savepoint":
            with contextlib.suppress(Exception), orm["savepoint"](tx):
                orm["insert"](tx, event.json())
                orm["execute"](tx, "select 1 / 0")


logging.basicConfig(level=logging.INFO)
begin, orm = set_up_django() if os.environ["ORM"] == "django" else set_up_sqlalchemy()
stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
consumer = Consumer(
    name="recorder",
    stream=os.environ.get("STREAM", "EVENTS"),
    subjects=[">"] if os.environ.get("ALL_SUBJECTS") else os.environ.get("SUBJECTS", "events.order.placed").split(),
    old_subjects=os.environ.get("OLD_SUBJECTS", "").split(),
    schema=os.environ.get("SCHEMA", ""),
    timeout=TIMEOUT,
    transaction=begin,
    handle=handle,
)
consumer.run(stop, os.environ["NATS_URL"], reconnect_time_wait=0.1)
