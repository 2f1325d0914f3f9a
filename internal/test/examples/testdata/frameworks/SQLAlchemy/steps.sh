deploy() { python -m alembic upgrade head; }
evolve() { python -m alembic revision --autogenerate -m note && deploy; }
run_tests() { use_test_database && deploy && place; }
place() { python place.py; }
