"""Places an order with SQLAlchemy, and prints the id of its event.

pip install sqlalchemy psycopg && DATABASE_URL=postgresql+psycopg://… python place.py
"""

import os
from typing import Any

from sqlalchemy import FetchedValue, create_engine
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column


class Base(DeclarativeBase):
    """The application's tables. Base.metadata is Alembic's target_metadata."""


class Unmanaged(DeclarativeBase):
    """Tables that Alembic must not change, such as the outbox, which `outbox-relay migrate` manages."""


def include_name(name: str | None, type_: str, parent_names: object) -> bool:
    """Pass this to context.configure in Alembic's env.py. Otherwise Alembic drops the relay's tables from the schema public."""
    return not (type_ == "table" and name is not None and (name in ("events", "events_migrations") or name.startswith("outbox_relay_")))


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    customer: Mapped[str]
    product: Mapped[str]
    quantity: Mapped[int]


class Event(Unmanaged):
    """A row of the outbox, as far as the application fills it."""

    __tablename__ = "events"
    id: Mapped[str] = mapped_column(primary_key=True, server_default=FetchedValue())  # of the trigger
    aggregate_type: Mapped[str]
    aggregate_id: Mapped[str]
    event_type: Mapped[str]
    payload: Mapped[dict[str, Any]] = mapped_column(JSONB)


def place(session: Session, order: Order) -> Event:
    """Writes the order and its event in one transaction, and returns the event."""
    with session.begin():
        session.add(order)
        session.flush()  # the order gets its id
        payload = {"order": order.id, "customer": order.customer, "product": order.product, "quantity": order.quantity}
        event = Event(aggregate_type="order", aggregate_id=str(order.id), event_type="placed", payload=payload)
        session.add(event)
    return event


if __name__ == "__main__":
    with Session(create_engine(os.environ["DATABASE_URL"]), expire_on_commit=False) as session:
        print(place(session, Order(customer="Ada", product="tea pot", quantity=1)).id)
