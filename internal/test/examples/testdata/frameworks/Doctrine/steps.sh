deploy() { php console.php orm:schema-tool:update --complete --force --dump-sql; }
evolve() { deploy; }
run_tests() { use_test_database && deploy && php place.php tests/bootstrap.php; }
place() { php place.php bootstrap.php; }
