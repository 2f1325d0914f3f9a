typeorm() { node node_modules/typeorm/cli.js -d dist/src/db.js "$@"; }
generate() { typeorm migration:generate --outputJs --esm "migrations/$1"; }
build() { tsc; }
deploy() { { [ -d migrations ] || generate orders; } && typeorm migration:run; }
evolve() { tsc && generate note && deploy; }
# The second run drops what the first has installed.
run_tests() { use_test_database && for _ in 1 2; do node --import ./dist/test/setup.js dist/src/place.js || return; done; }
place() { node dist/src/place.js; }
