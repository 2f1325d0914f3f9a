# MIGRATIONS is flyway or liquibase.
start() {
	java -XX:TieredStopAtLevel=1 -jar target/shop-0.jar "$@" \
		--spring.datasource.url="jdbc:postgresql://$PGHOST:$PGPORT/$PGDATABASE" --spring.datasource.username="$PGUSER"
}
build() {
	cp outbox.sql src/main/resources/db/migration/V2__outbox.sql
	cp outbox.sql src/main/resources/db/changelog
	mvn --batch-mode --quiet package
}
deploy() { start migrate; }
evolve() { build && start migrate --spring.jpa.hibernate.ddl-auto=update; }
run_tests() { use_test_database && start place --spring.jpa.hibernate.ddl-auto=create-drop; }
place() { start place --spring.flyway.enabled=false --spring.liquibase.enabled=false; }
