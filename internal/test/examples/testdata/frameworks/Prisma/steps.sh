# These keep Prisma from downloading its native engines, and from calling home.
export CHECKPOINT_DISABLE=1 PRISMA_SCHEMA_ENGINE_BINARY=/bin/false PRISMA_QUERY_ENGINE_LIBRARY=/bin/false
prisma() { node node_modules/prisma/build/index.js "$@"; }
build() { prisma generate && tsc; }
deploy() { prisma migrate deploy; }
evolve() { cp -r next/* migrations && deploy; }
run_tests() { use_test_database && deploy && node --import ./dist/test/setup.js dist/src/place.js; }
place() { node dist/src/place.js; }
