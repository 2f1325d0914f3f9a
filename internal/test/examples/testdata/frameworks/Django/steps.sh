export DJANGO_SETTINGS_MODULE=settings
deploy() { python -m django migrate; }
evolve() { python -m django makemigrations && python -m django migrate; }
run_tests() { python -m django test --noinput; }
place() { python -m django shell -c 'from shop.models import record_placed; print(record_placed(42))'; }
