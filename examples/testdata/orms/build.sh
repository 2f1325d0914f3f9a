# Compiles a copy of this folder that has its node_modules. EXAMPLES is the folder examples.
cp "$EXAMPLES/node/nats-url.ts" "$EXAMPLES/testdata/recorder/record.ts" .
# These variables keep Prisma from downloading its native engine, and from calling home.
CHECKPOINT_DISABLE=1 PRISMA_SCHEMA_ENGINE_BINARY=/bin/false node node_modules/prisma/build/index.js generate
node_modules/.bin/tsc
