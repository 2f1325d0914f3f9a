from sqlalchemy.orm import Session

from shop.events import record_placed
from shop.models import engine

with Session(engine) as session, session.begin():
    print(record_placed(session, 42))
