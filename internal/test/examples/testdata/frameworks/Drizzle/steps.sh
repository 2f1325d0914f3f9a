kit() { node node_modules/drizzle-kit/bin.cjs "$@"; }
build() { tsc; }
deploy() {
	if [ "${DRIZZLE:-}" = push ]; then
		kit push --force
	else
		kit generate && kit migrate
	fi
}
evolve() { deploy; }
run_tests() { use_test_database && deploy && node --import ./dist/test/setup.js dist/src/place.js; }
place() { node dist/src/place.js; }
