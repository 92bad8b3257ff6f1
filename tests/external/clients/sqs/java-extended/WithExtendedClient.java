import static software.amazon.awssdk.services.sqs.model.QueueAttributeName.*;

import com.amazon.sqs.javamessaging.AmazonSQSExtendedClient;
import com.amazon.sqs.javamessaging.ExtendedClientConfiguration;
import java.net.URI;
import java.util.List;
import software.amazon.awssdk.services.s3.S3Client;
import software.amazon.awssdk.services.sqs.SqsClient;
import software.amazon.awssdk.services.sqs.model.*;

/** AWS's Extended Client on a Spillway server at AWS_ENDPOINT_URL, with its bodies in BUCKET at AWS_ENDPOINT_URL_S3. */
public class WithExtendedClient {
  private static final String BUCKET = System.getenv("BUCKET");
  // Enough for handles with every character of their alphabet.
  private static final int ROUNDS = 30;

  private final S3Client s3 =
      S3Client.builder().endpointOverride(URI.create(System.getenv("AWS_ENDPOINT_URL_S3"))).forcePathStyle(true).build();
  private final SqsClient sqs =
      new AmazonSQSExtendedClient(
          SqsClient.builder().endpointOverride(URI.create(System.getenv("AWS_ENDPOINT_URL"))).build(),
          new ExtendedClientConfiguration().withPayloadSupportEnabled(s3, BUCKET, true).withAlwaysThroughS3(true));
  private final String queue = sqs.createQueue(r -> r.queueName("extended")).queueUrl();

  private static void expect(Object want, Object got) {
    if (!want.equals(got)) throw new AssertionError("got " + got + ", want " + want);
  }

  private int storedBodies() {
    return s3.listObjectsV2(r -> r.bucket(BUCKET)).contents().size();
  }

  private String sendAndReceive(String body) {
    sqs.sendMessage(r -> r.queueUrl(queue).messageBody(body));
    Message message = sqs.receiveMessage(r -> r.queueUrl(queue).waitTimeSeconds(20).visibilityTimeout(600)).messages().get(0);
    expect(true, body.equals(message.body()));
    expect(1, storedBodies());
    return message.receiptHandle();
  }

  private void extendAndDelete(String handle) {
    sqs.changeMessageVisibility(r -> r.queueUrl(queue).receiptHandle(handle).visibilityTimeout(900));
    sqs.deleteMessage(r -> r.queueUrl(queue).receiptHandle(handle));
  }

  private void extendAndDeleteInBatches(String handle) {
    var extend = ChangeMessageVisibilityBatchRequestEntry.builder().id("a").receiptHandle(handle).visibilityTimeout(900).build();
    expect(List.of(), sqs.changeMessageVisibilityBatch(r -> r.queueUrl(queue).entries(extend)).failed());
    var delete = DeleteMessageBatchRequestEntry.builder().id("a").receiptHandle(handle).build();
    expect(List.of(), sqs.deleteMessageBatch(r -> r.queueUrl(queue).entries(delete)).failed());
  }

  private void run() {
    extendAndDelete(sendAndReceive("x".repeat(1_100_000)));
    for (int n = 0; n < ROUNDS; n++) {
      extendAndDelete(sendAndReceive("single " + n));
      extendAndDeleteInBatches(sendAndReceive("batch " + n));
    }
    var counts = sqs.getQueueAttributes(r -> r.queueUrl(queue).attributeNames(ALL)).attributes();
    expect("0", counts.get(APPROXIMATE_NUMBER_OF_MESSAGES));
    expect("0", counts.get(APPROXIMATE_NUMBER_OF_MESSAGES_NOT_VISIBLE));
    expect(0, storedBodies());
  }

  public static void main(String[] args) {
    new WithExtendedClient().run();
  }
}
