unset DATABASE_URL
deploy() { rake db:migrate; }
evolve() { cp next/* db/migrate && rake db:migrate; }
run_tests() { rake db:test:prepare && WORKERS=1 ruby test/place_test.rb && WORKERS=2 ruby test/place_test.rb; }
place() { ruby -r ./config/environment -e 'puts Event.record_placed(42)'; }
