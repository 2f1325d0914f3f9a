build() { tsc; }
deploy() { node node_modules/sequelize-cli/lib/sequelize db:migrate --url "$DATABASE_URL"; }
evolve() { tsc && node dist/src/sync.js; }
# The second run drops what the first has installed.
run_tests() { use_test_database && for _ in 1 2; do node --import ./dist/test/setup.js dist/src/place.js || return; done; }
place() { node dist/src/place.js; }
