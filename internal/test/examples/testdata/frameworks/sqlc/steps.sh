apply() { for file in "$@"; do psql -qX --set ON_ERROR_STOP=1 --single-transaction --file "$file" || return; done; }
build() { cp outbox.sql migrations/0002_outbox.sql && sqlc generate && go build -o shop .; }
deploy() { apply migrations/*; }
evolve() { cp next/* migrations && apply next/* && build; }
run_tests() { use_test_database && deploy && place; }
place() { ./shop; }
