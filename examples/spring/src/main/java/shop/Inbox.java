package shop;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.nats.client.Connection;
import io.nats.client.Message;
import io.nats.client.Nats;
import io.nats.client.Options;
import io.nats.client.Subscription;
import io.nats.client.impl.Headers;
import java.io.IOException;
import java.lang.reflect.UndeclaredThrowableException;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.slf4j.event.Level;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.context.SmartLifecycle;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Component;
import org.springframework.transaction.support.TransactionTemplate;
import tools.jackson.core.JacksonException;
import tools.jackson.core.type.TypeReference;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.json.JsonMapper;
import tools.jackson.databind.node.ObjectNode;

/** Handles each event of a JetStream stream once and in order, with the inbox's SQL. Copy this file, and see docs/other-languages.md. */
@Component
@ConditionalOnBooleanProperty(name = "inbox.enabled", matchIfMissing = true)
@EnableConfigurationProperties(Inbox.Settings.class)
public class Inbox implements SmartLifecycle {
    /** To change the subjects, list the former ones in oldSubjects. The timeout limits each statement of a handler, and each pause between two. */
    @ConfigurationProperties("inbox")
    public record Settings(String natsUrl, String name, String stream, List<String> subjects, @DefaultValue List<String> oldSubjects,
            @DefaultValue("10s") Duration timeout, @DefaultValue("") String schema, @DefaultValue("$JS.API.") String apiPrefix) {}

    /** Does the work for an event. Services with the default propagation of Transactional join the inbox's transaction. */
    public interface Handler {
        void handle(Event event) throws Exception;
    }

    /** For an effect outside the database, pass source, id and version on as an idempotency key. */
    public record Event(String source, String id, String version, String subject, Map<String, List<String>> header, byte[] data) {
        public String type() {
            return header.getOrDefault("ce-type", List.of("")).get(0);
        }

        public <T> T json(Class<T> type) {
            try {
                return JSON.readValue(data, type);
            } catch (JacksonException e) {
                throw new MalformedException("the payload doesn't fit: " + e.getOriginalMessage());
            }
        }
    }

    /** A handler throws this for an event that can never be handled. The event becomes a dead letter at once. */
    public static class MalformedException extends RuntimeException {
        private static final long serialVersionUID = 1;

        public MalformedException(String message) {
            super(message);
        }
    }

    private static final Logger LOG = LoggerFactory.getLogger(Inbox.class);
    private static final JsonMapper JSON = new JsonMapper();
    /** With these, Hibernate and Bean Validation refuse a value before Postgres gets it, so there is no SQLSTATE. */
    private static final List<String> REFUSALS = List.of("org.hibernate.PropertyValueException", "jakarta.validation.ConstraintViolationException");
    /** The SQLSTATEs for a missing schema, function and table. */
    private static final List<String> NOT_INSTALLED = Arrays.asList("3F000", "42883", "42P01");

    private final Settings settings;
    private final Handler handler;
    private final TransactionTemplate transaction;
    private final JdbcTemplate jdbc;
    private final CountDownLatch stopping = new CountDownLatch(1);
    private final Thread thread = new Thread(this::run, "inbox");
    private Connection nats;
    private ObjectNode state;

    public Inbox(Settings settings, Handler handler, TransactionTemplate transaction, JdbcTemplate jdbc) {
        this.settings = settings;
        this.handler = handler;
        this.transaction = transaction;
        this.jdbc = jdbc;
    }

    @Override
    public void start() {
        try {
            // One header outside ASCII would end the reader of jnats. So headers are turned off, and readMessage fetches each message.
            nats = Nats.connect(Options.builder().server(settings.natsUrl()).maxReconnects(-1).noHeaders().noNoResponders().build());
        } catch (IOException | InterruptedException | IllegalArgumentException e) {
            // The exception's message has the URL with its password, so only its class is reported.
            throw new IllegalStateException("can't connect to NATS (" + e.getClass().getSimpleName()
                    + "): check the server and inbox.nats-url. In a test, set inbox.enabled=false");
        }
        thread.start();
    }

    /** Waits for the running transaction. */
    @Override
    public void stop() {
        stopping.countDown();
        try {
            thread.join();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    @Override
    public boolean isRunning() {
        return thread.isAlive();
    }

    private void run() {
        state = JSON.valueToTree(Map.of("consumer", settings.name(), "stream", settings.stream(), "subjects", settings.subjects(),
                "old_subjects", settings.oldSubjects(), "timeout_millis", settings.timeout().toMillis()));
        try {
            try {
                consume();
            } finally {
                nats.close();
            }
        } catch (IOException | InterruptedException | RuntimeException | Error e) {
            LOG.error("the consumer has ended: fix the cause, and restart the service", e);
            new Thread(() -> System.exit(1)).start(); // System.exit calls stop, which joins the inbox's thread
        }
    }

    private void consume() throws IOException, InterruptedException {
        Instant nextCheck = Instant.MIN;
        while (stopping.getCount() > 0) {
            try {
                if (Instant.now().isAfter(nextCheck) || !isAt("ready")) {
                    check();
                    nextCheck = Instant.now().plusSeconds(5);
                }
                if (isAt("ready")) {
                    handleNext();
                    continue;
                }
            } catch (RuntimeException e) {
                if (NOT_INSTALLED.contains(findSqlState(e))) {
                    throw new IOException("the inbox's SQL is missing or old: run inbox.sql, and set inbox.schema if it has one of its own", e);
                }
                LOG.warn("waiting for Postgres or NATS: {}", describe(e));
                nextCheck = Instant.MIN;
            }
            if (isAt("fail") || nats.getStatus() == Connection.Status.CLOSED) {
                throw new IOException(state.path("reason").asString(nats.getLastError()));
            }
            stopping.await(1, TimeUnit.SECONDS);
        }
    }

    private void check() {
        do {
            keep(transaction.execute(status -> {
                ObjectNode next = call("inbox_check", state).asObject();
                while (next.has("api")) {
                    Message response = request(next.get("api").asString(), next.path("body").asString(""));
                    next = call("inbox_check", next.put("response", new String(response.getData(), UTF_8))).asObject();
                }
                return next;
            }));
        } while (isAt("again"));
    }

    private void handleNext() throws IOException {
        if (state.get("has_retries").asBoolean()) {
            attempt(null);
        }
        long expiresNanos = state.get("has_retries").asBoolean() ? 1_000_000 : 1_000_000_000;
        Message delivery = request("CONSUMER.MSG.NEXT." + settings.stream() + "." + settings.name(), "{\"batch\":1,\"expires\":" + expiresNanos + "}");
        if (delivery.getReplyTo() != null) {
            attempt(readMessage(delivery).put("reply", delivery.getReplyTo()));
            nats.publish(delivery.getReplyTo(), state.get("reply_body").asString().getBytes(UTF_8));
            nats.flushBuffer();
        }
    }

    /** Reads a delivered message from the stream, with the original bytes of its headers. */
    private ObjectNode readMessage(Message delivery) {
        String[] tokens = delivery.getReplyTo().split("\\.");
        String query = "{\"seq\":" + tokens[tokens.length > 9 ? 7 : 5] + "}";
        // STREAM.MSG.GET answers in base64, and a leaf node cuts its link if that exceeds max_payload.
        boolean mayCutLink = !settings.apiPrefix().equals("$JS.API.") && delivery.getData().length > nats.getMaxPayload() * 2 / 3;
        ObjectNode message = mayCutLink ? readDirectly(query) : null;
        if (message != null) {
            return message;
        }
        JsonNode stored = JSON.readTree(request("STREAM.MSG.GET." + settings.stream(), query).getData()).required("message");
        return JSON.createObjectNode().put("subject", stored.get("subject").asString().getBytes(UTF_8))
                .put("headers", stored.path("hdrs").asString("")).put("payload", stored.path("data").asString(""));
    }

    /** Returns null if the direct get fails. It has a connection of its own, which a header outside ASCII may end. */
    private ObjectNode readDirectly(String query) {
        try {
            Connection direct = Nats.connect(Options.builder().server(settings.natsUrl()).noReconnect().build());
            try {
                Message stored = direct.request(settings.apiPrefix() + "DIRECT.GET." + settings.stream(), query.getBytes(UTF_8), Duration.ofSeconds(2));
                if (stored == null || !stored.hasHeaders() || !stored.getHeaders().containsKey("Nats-Subject")) {
                    return null;
                }
                Headers headers = new Headers(stored.getHeaders());
                String subject = headers.getLast("Nats-Subject");
                headers.remove("Nats-Stream", "Nats-Subject", "Nats-Sequence", "Nats-Time-Stamp");
                return JSON.createObjectNode().put("subject", subject.getBytes(UTF_8)).put("headers", headers.getSerialized()).put("payload", stored.getData());
            } finally {
                direct.close();
            }
        } catch (IOException | InterruptedException e) {
            throw new IllegalStateException("can't connect to NATS for a large message (" + e.getClass().getSimpleName() + ")");
        }
    }

    /** Without a message, this retries a dead letter. */
    private void attempt(ObjectNode message) {
        ObjectNode attempt = state.deepCopy().set("message", message);
        try {
            transaction.executeWithoutResult(status -> {
                JsonNode event = attempt.setAll(call("inbox_begin", attempt).asObject()).remove("event");
                if (event != null) {
                    callHandler(event);
                }
                attempt.set("transaction", call("inbox_finish", JSON.nullNode()));
            });
        } catch (RuntimeException e) {
            LOG.debug("the attempt has failed", e);
            attempt.put("error", describe(e).getBytes(UTF_8)).put("sqlstate", findSqlState(e));
        }
        keep(transaction.execute(status -> call("inbox_answer", attempt).asObject()));
    }

    private void callHandler(JsonNode event) {
        String subject = new String(event.get("subject").binaryValue(), UTF_8);
        Map<String, List<String>> header = JSON.readValue(new String(event.get("header").binaryValue(), UTF_8), new TypeReference<>() {});
        try {
            handler.handle(new Event(event.get("source").asString(), event.get("id").asString(), event.get("version").asString(),
                    subject, header, event.get("payload").binaryValue()));
        } catch (Exception e) {
            throw e instanceof RuntimeException unchecked ? unchecked : new UndeclaredThrowableException(e);
        }
    }

    /** Has a subscription of its own, since a delivery keeps its original subject, and a late one must not reach the next request. */
    private Message request(String api, String body) {
        Subscription subscription = nats.subscribe(nats.createInbox());
        try {
            nats.publish(settings.apiPrefix() + api, subscription.getSubject(), body.getBytes(UTF_8));
            Message response = subscription.nextMessage(Duration.ofSeconds(5));
            if (response == null) {
                throw new IllegalStateException("NATS hasn't answered " + api + ": check the server, and the user's permissions");
            }
            return response;
        } catch (InterruptedException e) {
            throw new IllegalStateException(e);
        } finally {
            subscription.unsubscribe();
        }
    }

    private JsonNode call(String function, JsonNode argument) {
        String prefix = settings.schema().isEmpty() ? "" : '"' + settings.schema().replace("\"", "\"\"") + "\".";
        return JSON.readTree(jdbc.queryForObject("select " + prefix + function + "(?)", String.class, argument.toString()));
    }

    private boolean isAt(String step) {
        return state.path("step").asString("").equals(step);
    }

    private void keep(ObjectNode next) {
        state = next;
        if (state.has("notice")) {
            String notice = state.get("notice").asString();
            LOG.atLevel(notice.equals("consuming") ? Level.INFO : Level.WARN).log(notice);
        }
    }

    private static String describe(Throwable e) {
        return e.getCause() == null ? e.toString() : e + ": " + describe(e.getCause());
    }

    /** Follows the chain of causes. */
    private static String findSqlState(Throwable e) {
        if (e instanceof MalformedException) {
            return "22I03";
        }
        if (e instanceof SQLException fromPostgres && fromPostgres.getSQLState() != null) {
            return fromPostgres.getSQLState();
        }
        String ofCause = e.getCause() == null ? null : findSqlState(e.getCause());
        return ofCause == null && REFUSALS.contains(e.getClass().getName()) ? "23000" : ofCause;
    }
}
