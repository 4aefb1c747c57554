import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.core.env.Environment;

/** An application with Spring Cloud Consul's default settings, which prints each new value of its setting `color`. */
@EnableAutoConfiguration
public class Shop {
    public static void main(String[] args) throws InterruptedException {
        Environment environment = SpringApplication.run(Shop.class, args).getEnvironment();
        String printed = null;
        while (true) {
            String color = environment.getProperty("color", "unset");
            if (!color.equals(printed)) {
                System.out.println("color=" + color);
                printed = color;
            }
            Thread.sleep(10);
        }
    }
}
