build() { go build -o shop .; }
deploy() { ./shop migrate; }
evolve() { build && ./shop migrate-all; }
run_tests() { use_test_database && go test -count=1 -vet=off -v .; }
place() { ./shop place; }
