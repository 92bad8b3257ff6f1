package awsapi

import (
	"net/http"
	"strings"

	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
)

// URLs and ARNs use this account and region unless the server or the request names others.
const (
	DefaultAccount = "000000000000"
	DefaultRegion  = "us-east-1"
)

const maxRegionBytes = 80

// SigningScope returns the region and the service for which a request was signed, or DefaultRegion and "".
func SigningScope(r *http.Request) (region, service string) {
	credential := r.Header.Get("Authorization")
	if credential == "" && r.URL.RawQuery != "" {
		credential = r.URL.Query().Get("X-Amz-Credential")
	}
	switch scope := strings.Split(credential, "/"); { // the key ID and the date come first
	case len(scope) != 5:
		return DefaultRegion, ""
	case !IsWord(scope[2]) || len(scope[2]) > maxRegionBytes:
		return DefaultRegion, scope[3]
	default:
		return scope[2], scope[3]
	}
}

// Trace returns the request's X-Ray header if its trace is sampled, or if it has the lineage with which Lambda detects
// loops. API Gateway and load balancers add a header with neither to every request, and storing that would make every
// message larger. A header that cannot be stored is ignored.
func Trace(r *http.Request) string {
	trace := r.Header.Get("X-Amzn-Trace-Id")
	if len(trace) > sqsmsg.MaxTraceBytes {
		return ""
	}
	for field := range strings.SplitSeq(trace, ";") {
		field = strings.TrimSpace(field)
		if (field == "Sampled=1" || strings.HasPrefix(field, "Lineage=")) && sqsmsg.IsText([]byte(trace)) {
			return trace
		}
	}
	return ""
}
