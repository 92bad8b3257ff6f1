package sqsapi_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
)

func TestSignatureErrorsInBothProtocols(t *testing.T) {
	const noon, header = "20261201T120000Z", "AWS4-HMAC-SHA256 Credential=KEY/20261201/eu-west-1/sqs/aws4_request, SignedHeaders=host;x-amz-target, Signature=0"
	f, keys := newFixture(t), sqsauth.Keys{"KEY": {Secret: "hush"}}
	f.api.Authenticate = func(req *http.Request, body []byte) (*rest.Token, error) {
		return keys.Verify(req, body, time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC))
	}
	with := func(from, to string) string { return strings.Replace(header, from, to, 1) }
	mismatch := func(message string) rejection {
		return rejection{403, coral + "InvalidSignatureException", "SignatureDoesNotMatch", message}
	}
	incomplete := func(message string) rejection {
		return rejection{400, coral + "IncompleteSignatureException", "IncompleteSignature", message}
	}
	for _, c := range []struct {
		header, date, query string
		want                rejection
	}{
		{"", "", "", rejection{403, coral + "MissingAuthenticationTokenException", "MissingAuthenticationToken", "Request is missing Authentication Token"}},
		{with("KEY", "OTHER"), noon, "", rejection{403, coral + "UnrecognizedClientException", "InvalidClientTokenId", "The security token included in the request is invalid."}},
		{header, noon, "a=%", rejection{404, coral + "MalformedQueryString", "MalformedQueryString", "The query string contains a syntax error."}},
		{header, noon, "", mismatch("The request signature we calculated does not match the signature you provided. " +
			"Check your AWS Secret Access Key and signing method. Consult the service documentation for details.")},
		{header, "20261201T114459Z", "", mismatch("Signature expired: 20261201T114459Z is now earlier than 20261201T114500Z (20261201T120000Z - 15 min.)")},
		{header, "20261201T121501Z", "", mismatch("Signature not yet current: 20261201T121501Z is still later than 20261201T121500Z (20261201T120000Z + 15 min.)")},
		{with("sqs", "s3"), noon, "", mismatch("Credential should be scoped to correct service: 'sqs'. ")},
		{with("aws4_", "aws5_"), noon, "", mismatch("Credential should be scoped with a valid terminator: 'aws4_request'.")},
		{with("1201", "1130"), noon, "", mismatch("Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from HTTP. ")},
		{with("host;", ""), noon, "", mismatch("'Host' or ':authority' must be a 'SignedHeader' in the AWS Authorization.")},
		{with("256", "512"), noon, "", incomplete("Unsupported AWS 'algorithm': only AWS4-HMAC-SHA256 is supported.")},
		{with("/sqs", ""), noon, "", incomplete("Credential must have exactly 5 slash-delimited elements, e.g. keyid/date/region/service/term.")},
		{header, "2026-12-01", "", incomplete("Date must be in ISO-8601 'basic format'.")},
		{"AWS4-HMAC-SHA256 Signature=0", "", "", incomplete("Authorization header requires 'Credential' parameter. " +
			"Authorization header requires 'SignedHeaders' parameter. Authorization header requires existence of either a 'X-Amz-Date' or a 'Date' header. " +
			"(Hashed with SHA-256 and encoded with Base64) Authorization=L/JA/03YXC2k9c+N4ktZga+BEbh/tl2SXu6Wvko8K3I=")},
		{"", "", "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=KEY&X-Amz-SignedHeaders=host", incomplete("AWS query-string parameters must include 'X-Amz-Signature'. " +
			"AWS query-string parameters must include 'X-Amz-Date'. Re-examine the query-string parameters.")},
	} {
		f.wantRejected("ListQueues", fields{}, c.want, func(req *http.Request) {
			req.Header.Set("Authorization", c.header)
			req.Header.Set("X-Amz-Date", c.date)
			req.URL.RawQuery = c.query
		})
	}
}
