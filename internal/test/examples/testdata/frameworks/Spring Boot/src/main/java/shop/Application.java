package shop;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.transaction.support.TransactionTemplate;

@SpringBootApplication
public class Application {
    public static void main(String[] args) {
        try (ConfigurableApplicationContext context = SpringApplication.run(Application.class, args)) {
            if (args[0].equals("place")) {
                String id = context.getBean(TransactionTemplate.class).execute(status -> context.getBean(Events.class).recordPlaced(42));
                System.out.println(id);
            }
        }
    }
}
