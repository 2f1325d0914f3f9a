package shop;

import jakarta.persistence.Column;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.Table;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.util.HexFormat;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import org.hibernate.annotations.ColumnTransformer;
import org.springframework.boot.SpringApplication;
import org.springframework.context.annotation.Primary;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.ConnectionCallback;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The recorder for Spring. See orms.go. The tests compile it with examples/spring. */
@Primary
@Service
public class Recorder implements Inbox.Handler {
    @Entity
    @Table(name = "effects")
    static class Effect {
        @Id
        @GeneratedValue(strategy = GenerationType.IDENTITY)
        Long number;

        @Column(nullable = false)
        @ColumnTransformer(write = "?::jsonb")
        String payload;
    }

    private static final Map<String, String> ENV = System.getenv();
    private static final long TIMEOUT_MILLIS = Long.parseLong(ENV.getOrDefault("TIMEOUT_MILLIS", "4000"));

    private final EntityManager entities;
    private final JdbcTemplate jdbc;

    public Recorder(EntityManager entities, JdbcTemplate jdbc) {
        this.entities = entities;
        this.jdbc = jdbc;
    }

    public static void main(String[] args) {
        URI url = URI.create(ENV.get("DATABASE_URL"));
        String subjects = ENV.containsKey("ALL_SUBJECTS") ? ">" : ENV.getOrDefault("SUBJECTS", "events.order.placed");
        SpringApplication.run(Application.class,
                "--spring.datasource.url=jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath(),
                "--spring.datasource.username=" + url.getUserInfo(),
                "--spring.datasource.hikari.minimum-idle=1",
                "--inbox.name=recorder",
                "--inbox.stream=" + ENV.getOrDefault("STREAM", "EVENTS"),
                "--inbox.subjects=" + subjects.replace(' ', ','),
                "--inbox.old-subjects=" + ENV.getOrDefault("OLD_SUBJECTS", "").replace(' ', ','),
                "--inbox.schema=" + ENV.getOrDefault("SCHEMA", ""),
                "--inbox.timeout=" + TIMEOUT_MILLIS);
    }

    @Override
    @Transactional
    public void handle(Inbox.Event event) {
        String payload = new String(event.data(), StandardCharsets.UTF_8);
        if (event.type().equals("echo")) {
            System.out.println("echo " + HexFormat.of().formatHex((event.subject() + event.header().get("Odd") + payload).getBytes(StandardCharsets.UTF_8)));
        }
        insert(payload);
        switch (event.type()) {
            case "malformed" -> throw new IllegalStateException("check the type", new Inbox.MalformedException("no"));
            case "panic" -> throw new IllegalStateException("a bug");
            case "commit", "rollback" -> jdbc.execute(event.type());
            case "Commit" -> jdbc.execute((ConnectionCallback<Void>) (Connection connection) -> {
                connection.commit();
                return null;
            });
            case "Rollback" -> TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
            case "ignored error" -> ignoreError();
            case "slow" -> {
                LockSupport.parkNanos(TIMEOUT_MILLIS * 1_500_000);
                insert(payload);
            }
            case "refused value" -> insert(null);
            case "savepoint" -> {
                jdbc.execute("savepoint inner_work");
                insert(payload);
                ignoreError();
                jdbc.execute("rollback to inner_work");
            }
            default -> addHooks(event.type());
        }
    }

    private void addHooks(String type) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void beforeCommit(boolean isReadOnly) {
                if (type.equals("hidden rollback")) {
                    jdbc.execute("rollback");
                }
            }

            @Override
            public void afterCommit() {
                if (type.equals("error after the commit")) {
                    throw new IllegalStateException("a hook has failed");
                }
            }
        });
    }

    private void insert(String payload) {
        Effect effect = new Effect();
        effect.payload = payload;
        entities.persist(effect);
    }

    private void ignoreError() {
        try {
            jdbc.execute("select 1 / 0");
        } catch (DataAccessException e) {
            System.out.println("ignoring " + e.getMessage());
        }
    }
}
