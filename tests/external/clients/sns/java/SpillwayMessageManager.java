import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.*;
import java.net.URI;
import java.security.PublicKey;
import java.security.cert.*;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Pattern;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.stereotype.Component;
import software.amazon.awssdk.core.exception.SdkClientException;
import software.amazon.awssdk.messagemanager.sns.SnsMessageManager;
import software.amazon.awssdk.messagemanager.sns.internal.*;
import software.amazon.awssdk.messagemanager.sns.model.SnsMessage;

/**
 * Verifies SNS envelopes with the certificate of the Spillway server at spillway.url. Use HTTPS unless the network is trusted.
 *
 * <p>The SDK's own manager accepts only AWS's certificates, and has no setting for others. This one reuses its parser and its
 * signature check, which are internal classes and can change with the SDK's version.
 */
@Component
public class SpillwayMessageManager implements SnsMessageManager {
  private static final int TIMEOUT_MILLIS = 10_000;

  private final Pattern trustedUrls;
  private final Map<URI, PublicKey> keys = new ConcurrentHashMap<>();

  public SpillwayMessageManager(@Value("${spillway.url}") String url) {
    trustedUrls = Pattern.compile(Pattern.quote(url.replaceFirst("/$", "")) + "/SimpleNotificationService-[0-9a-f]+\\.pem");
  }

  @Override
  public SnsMessage parseMessage(InputStream envelope) {
    var message = new SnsMessageUnmarshaller().unmarshall(envelope);
    var url = message.signingCertUrl();
    // The sender chooses this URL, so a forger could name a certificate of their own.
    if (!trustedUrls.matcher(String.valueOf(url)).matches()) throw SdkClientException.create("untrusted certificate URL: " + url);
    new SignatureValidator().validateSignature(message, keys.computeIfAbsent(url, SpillwayMessageManager::fetchKey));
    return message;
  }

  @Override
  public SnsMessage parseMessage(String envelope) {
    return parseMessage(new ByteArrayInputStream(envelope.getBytes(UTF_8)));
  }

  @Override
  public void close() {}

  private static PublicKey fetchKey(URI url) {
    try {
      var connection = url.toURL().openConnection();
      connection.setConnectTimeout(TIMEOUT_MILLIS);
      connection.setReadTimeout(TIMEOUT_MILLIS);
      try (var pem = connection.getInputStream()) {
        return CertificateFactory.getInstance("X.509").generateCertificate(pem).getPublicKey();
      }
    } catch (IOException | CertificateException e) {
      throw SdkClientException.create("cannot read the certificate at " + url, e);
    }
  }
}
