package snsapi_test

import (
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// startEndpoint starts an HTTP subscriber. It returns the parameters of Subscribe, and a function that waits for an envelope.
func (f *fixture) startEndpoint() (parameters string, next func() map[string]string) {
	return f.startEndpointWith(func(http.ResponseWriter, *http.Request) bool { return false })
}

// startEndpointWith is like startEndpoint, except for the requests that intercept handles.
func (f *fixture) startEndpointWith(intercept func(http.ResponseWriter, *http.Request) bool) (parameters string, next func() map[string]string) {
	received := make(chan map[string]string, 10)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if intercept(w, r) {
			return
		}
		var envelope map[string]string
		f.wantEqual(json.NewDecoder(r.Body).Decode(&envelope), nil)
		f.wantEqual(r.Header.Get("X-Amz-Sns-Message-Type"), envelope["Type"])
		f.wantEqual(r.Header.Get("X-Amz-Sns-Message-Id"), envelope["MessageId"])
		_, password, _ := r.BasicAuth()
		f.wantEqual(password, "secret")
		received <- envelope
	}))
	f.Cleanup(server.Close)
	return "Protocol=http&Endpoint=http://user:secret@" + server.Listener.Addr().String(), func() map[string]string {
		return wait.Receive(f.T, "an envelope", received)
	}
}

// wantSigned fetches an envelope's certificate and verifies its signature.
func (f *fixture) wantSigned(envelope map[string]string, algorithm x509.SignatureAlgorithm) {
	w := httptest.NewRecorder()
	f.handler.ServeHTTP(w, httptest.NewRequest("GET", envelope["SigningCertURL"], http.NoBody))
	block, _ := pem.Decode(w.Body.Bytes())
	if block == nil {
		f.Fatalf("not a certificate: %s", w.Body)
	}
	certificate, err := x509.ParseCertificate(block.Bytes)
	f.shared.Must(err)
	var text []byte
	for name := range strings.FieldsSeq("Message MessageId Subject SubscribeURL Timestamp Token TopicArn Type") {
		if value, ok := envelope[name]; ok {
			text = fmt.Appendf(text, "%s\n%s\n", name, value)
		}
	}
	signature, _ := base64.StdEncoding.DecodeString(envelope["Signature"])
	f.wantEqual(certificate.CheckSignature(algorithm, text, signature), nil)
}

func TestHTTPSubscriberConfirmsAndVerifiesWithoutCredentials(t *testing.T) {
	t.Parallel()
	f := withLoopback(t)
	anonymous := f.process()
	anonymous.api.Authenticate = nil
	visit := anonymous.visit
	topic := f.topic("a-t")
	endpoint, next := f.startEndpoint()
	other, _ := f.startEndpoint()
	f.withKey(rest.RightAdmin).wantError("403 AuthorizationError", "Subscribe", topic, endpoint)
	f.wantEqual(f.call("Subscribe", topic, other).text("SubscriptionArn"), "pending confirmation")
	arn := f.call("Subscribe", topic, endpoint, "ReturnSubscriptionArn=true").text("SubscriptionArn")
	confirmation := next()
	anonymous.wantSigned(confirmation, x509.SHA1WithRSA)
	f.wantEqual(visit(confirmation["SigningCertURL"]+".pem").Code, 404)
	f.call("Subscribe", topic, endpoint)
	f.wantEqual(next()["Token"], confirmation["Token"])

	const invalidToken = "400 InvalidParameter: Invalid parameter: Token"
	token := "Token=" + confirmation["Token"]
	anonymous.wantError(invalidToken, "ConfirmSubscription", topic, token+"0")
	anonymous.wantError(invalidToken, "ConfirmSubscription", topic+"-missing", token)
	f.wantEqual(visit(confirmation["SubscribeURL"]+"0&Action=ListTopics").Code, 400)
	f.wantEqual(f.call("ListSubscriptionsByTopic", topic).text("SubscriptionArn"), "PendingConfirmation PendingConfirmation")
	f.call("SetTopicAttributes", topic, setting("SignatureVersion", "2"))
	f.call("Publish", topic, "Message=early")
	f.wantEqual(visit(confirmation["SubscribeURL"]).text("SubscriptionArn"), arn)
	f.wantEqual(f.call("ConfirmSubscription", topic, token).text("SubscriptionArn"), arn)
	counts := f.call("GetTopicAttributes", topic).attributes()
	f.wantEqual([]string{counts["SubscriptionsConfirmed"], counts["SubscriptionsPending"]}, []string{"1", "1"})
	f.wantEqual(f.call("Subscribe", topic, endpoint).text("SubscriptionArn"), arn)

	id := f.call("Publish", topic, "Message=late&Subject=s").text("MessageId")
	notification := next()
	f.wantEqual(notification["MessageId"], id)
	anonymous.wantSigned(notification, x509.SHA256WithRSA)
	f.wantEqual(visit(notification["UnsubscribeURL"]).Code, 403)

	f.call("Unsubscribe", "SubscriptionArn="+arn)
	f.wantEqual(next()["Type"], "UnsubscribeConfirmation")
	f.call("Subscribe", topic, endpoint)
	f.wantEqual(next()["Type"], "SubscriptionConfirmation")
	anonymous.wantError(invalidToken, "ConfirmSubscription", topic, token)
}

func TestDeliveryPoliciesAreValidatedAndMerged(t *testing.T) {
	simulate(t, func(f *fixture) {
		const invalid = "400 InvalidParameter: Invalid parameter: DeliveryPolicy: "
		const csv = `{"requestPolicy":{"headerContentType":"text/csv"}}`
		topic := f.topic("t", "DeliveryPolicy", `{"http":{"defaultThrottlePolicy":{"maxReceivesPerSecond":2}}}`)
		f.wantError(invalid+"Unexpected JSON member: requestPolicy", "SetTopicAttributes", topic, setting("DeliveryPolicy", csv))
		sub := "SubscriptionArn=" + f.call("Subscribe", topic, "Protocol=https&Endpoint=https://localhost/&ReturnSubscriptionArn=true",
			attributes("RawMessageDelivery", "true", "DeliveryPolicy", csv)).text("SubscriptionArn")
		f.wantError(invalid+"requestPolicy: If Raw", "SetSubscriptionAttributes", sub, setting("RawMessageDelivery", "false"))
		f.wantEqual(f.call("GetSubscriptionAttributes", sub).attributes()["EffectiveDeliveryPolicy"],
			`{"healthyRetryPolicy":{"minDelayTarget":20,"maxDelayTarget":20,"numRetries":3,"numMaxDelayRetries":0,"numNoDelayRetries":0,`+
				`"numMinDelayRetries":0,"backoffFunction":"linear"},"sicklyRetryPolicy":null,"throttlePolicy":{"maxReceivesPerSecond":2},`+
				`"requestPolicy":{"headerContentType":"text/csv"},"guaranteed":false}`)
	})
}
