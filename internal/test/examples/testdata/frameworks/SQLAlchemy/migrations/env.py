from alembic import context

import shop.events
from migrations.filters import include_name
from shop.models import Base, engine

with engine.begin() as connection:
    context.configure(connection=connection, target_metadata=Base.metadata, include_name=include_name)
    context.run_migrations()
