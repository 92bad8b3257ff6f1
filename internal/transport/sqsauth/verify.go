package sqsauth

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/transport/forwarded"
	"github.com/spillway-mq/spillway/internal/transport/rest"
)

const (
	algorithm  = "AWS4-HMAC-SHA256"
	timeFormat = "20060102T150405Z"
	// maxSkew and maxExpires (in seconds) are the limits of AWS.
	maxSkew    = 15 * time.Minute
	maxExpires = 7 * 24 * 60 * 60
)

// signature holds the signature fields of a request.
type signature struct {
	id string
	// scope is day, region, service and terminator.
	scope, headers []string
	value          string
	at             time.Time
	lifetime       time.Duration
	// query is the request's query without the signature.
	query url.Values
}

// Verify returns the key that signed a request. The signature may be in the headers or the query, and for any region.
// Errors are of type *sqsapi.Error.
func (k Keys) Verify(r *http.Request, body []byte, now time.Time) (*rest.Token, error) {
	s, err := signatureOf(r)
	if err != nil {
		return nil, err
	}
	key := k[s.id]
	if key == nil {
		return nil, unknownKey()
	}
	if err := s.validate(r, now.UTC()); err != nil {
		return nil, err
	}
	bodyHash := hashOf(body)
	isSigned := func(t forwarded.Target) bool {
		return hmac.Equal([]byte(s.value), s.expected(r, t, bodyHash, key.Secret))
	}
	if !slices.ContainsFunc(forwarded.Targets(r), isSigned) {
		return nil, mismatch("The request signature we calculated does not match the signature you provided. " +
			"Check your AWS Secret Access Key and signing method. Consult the service documentation for details.")
	}
	return key, nil
}

func signatureOf(r *http.Request) (*signature, error) {
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, malformedQuery()
	}
	fields := make(map[string]string)
	header := r.Header.Get("Authorization")
	switch {
	case header != "":
		var params string
		fields["Algorithm"], params, _ = strings.Cut(header, " ")
		for _, field := range words(params) {
			name, value, _ := strings.Cut(field, "=")
			fields[name] = value
		}
		// An Expires here would not be signed.
		fields["Date"], fields["Expires"] = cmp.Or(r.Header.Get("X-Amz-Date"), r.Header.Get("Date")), ""
	case query.Has("X-Amz-Algorithm"):
		for _, name := range []string{"Algorithm", "Credential", "SignedHeaders", "Signature", "Date", "Expires"} {
			fields[name] = query.Get("X-Amz-" + name)
		}
		query.Del("X-Amz-Signature")
	default:
		return nil, unsigned()
	}
	if err := checkComplete(fields, header); err != nil {
		return nil, err
	}
	credential := strings.Split(fields["Credential"], "/")
	s := &signature{
		id: credential[0], scope: credential[1:], headers: strings.Split(fields["SignedHeaders"], ";"), value: fields["Signature"],
		lifetime: maxSkew, query: query,
	}
	if s.at, err = time.Parse(timeFormat, fields["Date"]); err != nil {
		s.at, err = http.ParseTime(fields["Date"])
	}
	switch {
	case fields["Algorithm"] != algorithm:
		return nil, incomplete("Unsupported AWS 'algorithm': only " + algorithm + " is supported.")
	case len(s.scope) != 4:
		return nil, incomplete("Credential must have exactly 5 slash-delimited elements, e.g. keyid/date/region/service/term.")
	case len(slices.Compact(slices.Sorted(slices.Values(s.headers)))) < len(s.headers),
		fields["SignedHeaders"] != strings.ToLower(fields["SignedHeaders"]):
		return nil, incomplete("SignedHeaders must name each header once, in lower case.")
	case err != nil:
		return nil, incomplete("Date must be in ISO-8601 'basic format'.")
	case fields["Expires"] != "":
		seconds, err := strconv.Atoi(fields["Expires"])
		if err != nil || seconds < 1 || seconds > maxExpires {
			return nil, incomplete(fmt.Sprintf("X-Amz-Expires must be from 1 to %d seconds.", maxExpires))
		}
		s.lifetime = time.Duration(seconds) * time.Second
	}
	return s, nil
}

// validate rejects a signature with the wrong scope, signed headers or time. SDKs parse the server's time out of these
// error texts.
func (s *signature) validate(r *http.Request, now time.Time) error {
	stamp := func(t time.Time) string { return t.Format(timeFormat) }
	queryOnly := s.scope[2] == "sns" || s.scope[2] == "sts" // these services have no JSON protocol
	switch first, last := now.Add(-s.lifetime), now.Add(maxSkew); {
	case s.scope[2] != "sqs" && (!queryOnly || r.Header.Get("X-Amz-Target") != ""):
		return mismatch("Credential should be scoped to correct service: 'sqs'. ")
	case s.scope[3] != "aws4_request":
		return mismatch("Credential should be scoped with a valid terminator: 'aws4_request'.")
	case s.scope[0] != s.at.Format("20060102"):
		return mismatch("Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from HTTP. ")
	case !slices.Contains(s.headers, "host"):
		return mismatch("'Host' or ':authority' must be a 'SignedHeader' in the AWS Authorization.")
	case r.Header.Get("X-Amz-Target") != "" && !slices.Contains(s.headers, "x-amz-target"):
		return mismatch("'X-Amz-Target' must be a 'SignedHeader' in the AWS Authorization.")
	case s.at.Before(first):
		return mismatch("Signature expired: %s is now earlier than %s (%s - %.0f min.)", stamp(s.at), stamp(first), stamp(now), s.lifetime.Minutes())
	case s.at.After(last):
		return mismatch("Signature not yet current: %s is still later than %s (%s + %.0f min.)", stamp(s.at), stamp(last), stamp(now), maxSkew.Minutes())
	}
	return nil
}

// expected computes the signature for the given target and secret. The SDK's signer cannot be used, because it chooses
// the signed headers itself.
func (s *signature) expected(r *http.Request, t forwarded.Target, bodyHash, secret string) []byte {
	lines := []string{r.Method, strings.ReplaceAll(escape(t.Path), "%2F", "/"), canonicalQuery(s.query)}
	for _, name := range s.headers {
		lines = append(lines, name+":"+strings.Join(strings.Fields(headerOf(r, t.Host, name)), " "))
	}
	request := strings.Join(append(lines, "", strings.Join(s.headers, ";"), bodyHash), "\n")
	text := strings.Join([]string{algorithm, s.at.Format(timeFormat), strings.Join(s.scope, "/"), hashOf([]byte(request))}, "\n")
	sum := []byte("AWS4" + secret)
	for _, part := range append(slices.Clone(s.scope), text) {
		mac := hmac.New(sha256.New, sum)
		mac.Write([]byte(part))
		sum = mac.Sum(nil)
	}
	return hex.AppendEncode(nil, sum)
}

func headerOf(r *http.Request, host, name string) string {
	switch name {
	case "host":
		return host
	case "content-length":
		return strconv.FormatInt(r.ContentLength, 10)
	case "transfer-encoding":
		return strings.Join(r.TransferEncoding, ",")
	}
	return strings.Join(r.Header.Values(name), ",")
}

func canonicalQuery(query url.Values) string {
	var pairs []string
	for name, values := range query {
		for _, value := range values {
			pairs = append(pairs, escape(name)+" "+escape(value)) // unlike "=", a space sorts Name.1 before Name.10
		}
	}
	slices.Sort(pairs)
	return strings.ReplaceAll(strings.Join(pairs, "&"), " ", "=")
}

func escape(s string) string { return strings.ReplaceAll(url.QueryEscape(s), "+", "%20") }

func hashOf(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}
