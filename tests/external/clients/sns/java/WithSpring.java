import io.awspring.cloud.sns.annotation.endpoint.*;
import io.awspring.cloud.sns.annotation.handlers.*;
import io.awspring.cloud.sns.core.*;
import io.awspring.cloud.sns.handlers.NotificationStatus;
import io.awspring.cloud.sqs.annotation.*;
import java.util.*;
import java.util.concurrent.*;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Import;
import org.springframework.messaging.handler.annotation.Header;
import org.springframework.stereotype.Controller;
import org.springframework.web.bind.annotation.RequestMapping;
import org.springframework.web.client.*;
import software.amazon.awssdk.services.sns.SnsClient;
import software.amazon.awssdk.services.sqs.SqsAsyncClient;

/** Spring Cloud AWS publishes to queue listeners and to an HTTP controller, through a Spillway server at AWS_ENDPOINT_URL. */
@EnableAutoConfiguration
@Import(SpillwayMessageManager.class)
@Controller
@RequestMapping("/orders")
public class WithSpring {
  private static final BlockingQueue<String> seen = new LinkedBlockingQueue<>();

  @SqsListener(value = "steps.fifo", pollTimeoutSeconds = "1")
  void ordered(@SnsNotificationMessage String message) {
    seen.add(message);
  }

  @SqsListener(value = "enveloped", pollTimeoutSeconds = "1")
  void enveloped(@SnsNotificationMessage String message) {
    seen.add("queue " + message);
  }

  @SqsListener(value = "raw", pollTimeoutSeconds = "1")
  void raw(String message, @Header("count") Integer count) {
    seen.add("raw " + message + " " + count);
  }

  @NotificationSubscriptionMapping
  public void confirm(NotificationStatus status) {
    status.confirmSubscription();
    seen.add("confirmed");
  }

  @NotificationMessageMapping
  public void notified(@NotificationSubject String subject, @NotificationMessage String message) {
    seen.add("http " + message + " " + subject);
  }

  private static List<String> take(int count) throws InterruptedException {
    var events = new ArrayList<String>();
    while (events.size() < count) events.add(Objects.requireNonNull(seen.poll(1, TimeUnit.MINUTES), "after " + events));
    return events;
  }

  private static void expect(Object want, Object got) {
    if (!want.equals(got)) throw new AssertionError("got " + got + ", want " + want);
  }

  private static void subscribe(SnsClient sns, String topic, String queue, Map<String, String> attributes) {
    sns.subscribe(s -> s.topicArn(topic).protocol("sqs").endpoint("arn:aws:sqs:us-east-1:000000000000:" + queue).attributes(attributes));
  }

  private static void fanOut(SnsClient sns, SnsTemplate template, String port) throws InterruptedException {
    var topic = sns.createTopic(t -> t.name("orders")).topicArn();
    expect(topic, new TopicsListingTopicArnResolver(sns).resolveTopicArn("orders").toString());
    expect(List.of(true, false), List.of(template.topicExists(topic), template.topicExists(topic + "-missing")));

    // Spring sends these headers with the types Number.java.lang.Integer and String.Array.
    var policy = "{\"count\": [{\"numeric\": [\">\", 10]}], \"labels\": [\"gift\"]}";
    subscribe(sns, topic, "raw", Map.of("RawMessageDelivery", "true", "FilterPolicy", policy));
    subscribe(sns, topic, "enveloped", Map.of());
    sns.subscribe(s -> s.topicArn(topic).protocol("http").endpoint("http://127.0.0.1:" + port + "/orders"));
    expect(List.of("confirmed"), take(1));

    template.sendNotification("orders", "small", "first");
    expect(Set.of("queue small", "http small first"), Set.copyOf(take(2)));
    var labels = new ArrayList<>(List.of("gift", "fragile"));
    template.sendNotification("orders", SnsNotification.builder("large").subject("second").header("count", 17).header("labels", labels).build());
    expect(Set.of("queue large", "http large second", "raw large 17"), Set.copyOf(take(3)));
  }

  private static void fifo(SnsClient sns, SnsTemplate template) throws InterruptedException {
    var topic = sns.createTopic(t -> t.name("steps.fifo").attributes(Map.of("FifoTopic", "true"))).topicArn();
    subscribe(sns, topic, "steps.fifo", Map.of());
    for (var body : "abac".split("")) {
      template.sendNotification("steps.fifo", SnsNotification.builder(body).groupId("g").deduplicationId(body).build());
    }
    expect(List.of("a", "b", "c"), take(3));
  }

  /** The controller must accept a real envelope, and reject it with a changed message or with a certificate from another server. */
  private static void forgeries(SnsClient sns, SqsAsyncClient sqs, String port) throws InterruptedException {
    var topic = sns.createTopic(t -> t.name("signed")).topicArn();
    var queue = sqs.createQueue(q -> q.queueName("signed")).join().queueUrl();
    subscribe(sns, topic, "signed", Map.of());
    sns.publish(p -> p.topicArn(topic).subject("third").message("genuine"));
    var envelope = sqs.receiveMessage(r -> r.queueUrl(queue).waitTimeSeconds(20)).join().messages().getFirst().body();

    var self = "http://127.0.0.1:" + port;
    var controller = RestClient.builder().baseUrl(self + "/orders").defaultHeader("x-amz-sns-message-type", "Notification").build();
    expectRejected(controller, envelope.replace("genuine", "forged"), "signature did not match");
    expectRejected(controller, envelope.replace(System.getenv("AWS_ENDPOINT_URL"), self), "untrusted certificate URL");
    controller.post().body(envelope).retrieve().toBodilessEntity();
    expect(List.of("http genuine third"), take(1));
  }

  private static void expectRejected(RestClient controller, String envelope, String reason) {
    try {
      controller.post().body(envelope).retrieve().toBodilessEntity();
      throw new AssertionError("accepted " + envelope);
    } catch (RestClientResponseException refusal) {
      if (!refusal.getResponseBodyAsString().contains(reason)) throw refusal;
    }
  }

  public static void main(String[] args) throws InterruptedException {
    String[] settings = {
      "--spring.cloud.aws.endpoint=" + System.getenv("AWS_ENDPOINT_URL"),
      "--spillway.url=" + System.getenv("AWS_ENDPOINT_URL"),
      "--server.address=127.0.0.1",
      "--server.port=0",
      "--spring.web.error.include-message=always", // for expectRejected
    };
    try (var context = SpringApplication.run(WithSpring.class, settings)) {
      var sns = context.getBean(SnsClient.class);
      var template = context.getBean(SnsTemplate.class);
      var port = context.getEnvironment().getProperty("local.server.port");
      fanOut(sns, template, port);
      fifo(sns, template);
      forgeries(sns, context.getBean(SqsAsyncClient.class), port);
    }
  }
}
