package shop;

import jakarta.persistence.EntityManager;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;

@Service
public class MailService implements Inbox.Handler {
    record OrderPlaced(long order) {}

    private final EntityManager entities;

    public MailService(EntityManager entities) {
        this.entities = entities;
    }

    @Override
    @Transactional
    public void handle(Inbox.Event event) {
        entities.persist(new Mail(event.json(OrderPlaced.class).order()));
    }
}
