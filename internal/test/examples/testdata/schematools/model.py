import os

import sqlalchemy as sa
from alembic.autogenerate import produce_migrations
from alembic.migration import MigrationContext
from alembic.operations import Operations

metadata = sa.MetaData()
sa.Table(
    "outbox",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("type", sa.String(int(os.environ["WIDTH"])), nullable=False),
    sa.Column("payload", sa.JSON, nullable=False),
    sa.Column("processed", sa.Boolean, nullable=False, server_default=sa.false()),
)
url = os.environ["DATABASE_URL"].replace("postgres:", "postgresql+psycopg:", 1)
with sa.create_engine(url).begin() as connection:
    context = MigrationContext.configure(connection)
    upgrade = produce_migrations(context, metadata).upgrade_ops
    print(upgrade.as_diffs() or "No changes detected")
    for group in upgrade.ops:
        for operation in getattr(group, "ops", [group]):
            Operations(context).invoke(operation)
