import static software.amazon.awssdk.services.sqs.model.QueueAttributeName.*;

import io.awspring.cloud.sqs.annotation.SqsListener;
import io.awspring.cloud.sqs.listener.Visibility;
import io.awspring.cloud.sqs.operations.SqsTemplate;
import java.net.URI;
import java.util.*;
import java.util.concurrent.*;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.messaging.support.MessageBuilder;
import software.amazon.awssdk.services.sqs.SqsClient;
import software.amazon.awssdk.services.sqs.model.QueueDoesNotExistException;

/** The AWS SDK for Java v2 and Spring Cloud AWS on a Spillway server at AWS_ENDPOINT_URL. The SDK checks every MD5. */
@EnableAutoConfiguration
public class WithSpring {
  private final BlockingQueue<String> seen = new LinkedBlockingQueue<>();

  @SqsListener(value = {"java", "java-dead"}, pollTimeoutSeconds = "1")
  void standard(String body) {
    seen.add(body);
  }

  @SqsListener(value = "java.fifo", pollTimeoutSeconds = "1")
  void ordered(String body) {
    seen.add(body);
  }

  @SqsListener(value = "java-failing", pollTimeoutSeconds = "1")
  void failing(String body, Visibility visibility) {
    seen.add("failed");
    visibility.changeTo(0);
    throw new IllegalStateException("never succeeds");
  }

  private List<String> take(int count) throws InterruptedException {
    var bodies = new ArrayList<String>();
    while (bodies.size() < count) bodies.add(Objects.requireNonNull(seen.poll(1, TimeUnit.MINUTES), "after " + bodies));
    return bodies;
  }

  private static void expect(Object want, Object got) {
    if (!want.equals(got)) throw new AssertionError("got " + got + ", want " + want);
  }

  private void send(SqsTemplate template) throws InterruptedException {
    template.send(to -> to.queue("java").payload("late").delaySeconds(900));
    template.send(to -> to.queue("java").payload("soon").delaySeconds(1).header("n", 17).header("text", "\u00fc"));
    expect(List.of("soon"), take(1));

    var batch = Set.of("0123456789".split(""));
    template.sendMany("java", batch.stream().map(body -> MessageBuilder.withPayload(body).build()).toList());
    expect(batch, Set.copyOf(take(10)));

    for (var body : "abac".split("")) {
      template.send(to -> to.queue("java.fifo").payload(body).messageGroupId("g").messageDeduplicationId(body));
    }
    expect(List.of("a", "b", "c"), take(3));

    template.send("java-failing", "poison");
    expect(List.of("failed", "failed", "poison"), take(3));
  }

  public static void main(String[] args) throws InterruptedException {
    var endpoint = System.getenv("AWS_ENDPOINT_URL");
    var sqs = SqsClient.builder().endpointOverride(URI.create(endpoint)).build();
    var policy = "{\"deadLetterTargetArn\": \"arn:aws:sqs:us-east-1:000000000000:java-dead\", \"maxReceiveCount\": 2}";
    sqs.createQueue(q -> q.queueName("java-dead"));
    sqs.createQueue(q -> q.queueName("java-failing").attributes(Map.of(REDRIVE_POLICY, policy)));
    // Spring creates the other two queues when it is told that they do not exist.
    try (var context = SpringApplication.run(WithSpring.class, "--spring.cloud.aws.sqs.endpoint=" + endpoint)) {
      context.getBean(WithSpring.class).send(context.getBean(SqsTemplate.class));
    }
    var url = sqs.getQueueUrl(q -> q.queueName("java")).queueUrl();
    var left = sqs.getQueueAttributes(q -> q.queueUrl(url).attributeNames(ALL)).attributes();
    expect("0", left.get(APPROXIMATE_NUMBER_OF_MESSAGES_NOT_VISIBLE));
    expect("1", left.get(APPROXIMATE_NUMBER_OF_MESSAGES_DELAYED));
    try {
      throw new AssertionError(sqs.getQueueUrl(q -> q.queueName("missing")));
    } catch (QueueDoesNotExistException refusal) {
      expect(400, refusal.statusCode());
    }
  }
}
