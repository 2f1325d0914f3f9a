"""A consumer for SQLAlchemy.

DATABASE_URL=postgresql+psycopg://… NATS_URL=nats://… python with_sqlalchemy.py
"""

import logging
import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from sqlalchemy import create_engine, text
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from inbox import Call, Consumer, Event

sessions = sessionmaker(create_engine(os.environ["DATABASE_URL"], hide_parameters=True))


class Base(DeclarativeBase):
    pass


class Mail(Base):
    __tablename__ = "mails"
    id: Mapped[int] = mapped_column(primary_key=True)
    payload: Mapped[dict[str, Any]] = mapped_column(JSONB)


@contextmanager
def sqlalchemy_transaction() -> Iterator[tuple[Session, Call]]:
    with sessions.begin() as session:

        def call(function: str, argument: str) -> str:
            return str(session.scalar(text(f"select {function}(:argument)"), {"argument": argument}))

        yield session, call


def handle(session: Session, event: Event) -> None:
    session.add(Mail(payload=event.json()))


def main() -> None:
    logging.basicConfig(level=logging.INFO)
    stop = threading.Event()
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda *_: stop.set())
    consumer = Consumer(name="email", stream="EVENTS", subjects=["events.order.placed"], transaction=sqlalchemy_transaction, handle=handle)
    consumer.run(stop, os.environ["NATS_URL"])


if __name__ == "__main__":
    main()
