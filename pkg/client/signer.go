package client

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"unicode"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Signer signs API requests for a gateway in front of the server, such as API Gateway or a Lambda function URL.
// Implementations must be safe for concurrent use.
type Signer interface {
	// Sign adds headers to an otherwise complete request, within the deadline of req.Context. It is called for every
	// attempt. body is the request's body; Sign must not retain it or req. An error fails the request, with KindDenied
	// unless it is a *queue.Error.
	Sign(req *http.Request, body []byte) error
	// Refused is called when the gateway, not the server, responds with status 401 or 403, so the request had no
	// effect. again asks the client to sign and send the request once more without delay, for example after the signer
	// has corrected its clock. advice, if not empty, is a short suggestion for the user, and becomes APIError.Advice.
	Refused(r Refusal) (again bool, advice string)
}

// Refusal is a gateway's response that rejected a signed request.
type Refusal struct {
	Status int
	Header http.Header
	// Message is the error message of the response, or empty if none could be parsed.
	Message string
	// URL is the address of the rejected request.
	URL *url.URL
}

// authorize adds the bearer token or the signature to req. parent is the caller's context.
func (c *Client) authorize(parent context.Context, req *http.Request, r *request) error {
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	if c.signer == nil {
		return nil
	}
	err := c.sign(req, r.body)
	var known *queue.Error
	switch {
	case err == nil:
		return nil
	case parent.Err() != nil:
		return canceled(parent, r.op)
	case req.Context().Err() != nil: // the attempt timed out before anything was sent
		return &clientError{&queue.Error{Op: r.op, Kind: queue.KindUnavailable, Message: "the request could not be signed in time", Err: err}}
	case errors.As(err, &known):
		out := *known
		out.Op = r.op
		return externalError{&clientError{&out}}
	}
	return &clientError{&queue.Error{
		Op: r.op, Kind: queue.KindDenied, Code: queue.CodeUnauthorized, Message: "the request cannot be signed", Err: externalError{err},
	}}
}

// invalidInHeader reports whether net/http refuses to send r in a header value.
func invalidInHeader(r rune) bool { return r < ' ' && r != '\t' || r == '\x7f' }

// lacksCredentials reports whether resp rejects a request that had no credentials. It also looks at the request as it was
// sent, because the endpoint's URL or the caller's HTTPClient may add credentials.
func (c *Client) lacksCredentials(resp *http.Response) bool {
	return resp.StatusCode == http.StatusUnauthorized && c.token == "" && c.signer == nil &&
		resp.Request != nil && resp.Request.Header.Get("Authorization") == ""
}

func (c *Client) sign(req *http.Request, body []byte) (err error) {
	defer c.recoverHook("Signer.Sign", &err)
	return c.signer.Sign(req, body)
}

// consultSigner passes a gateway's rejection to the signer, sets e.Advice, and reports whether to sign again.
func (c *Client) consultSigner(req *http.Request, resp *http.Response, e *APIError) (again bool) {
	if c.signer == nil || resp.StatusCode != http.StatusUnauthorized && resp.StatusCode != http.StatusForbidden {
		return false
	}
	defer c.recoverHook("Signer.Refused", nil)
	again, e.Advice = c.signer.Refused(Refusal{Status: resp.StatusCode, Header: resp.Header, Message: e.gateway, URL: req.URL})
	return again
}

// maxGatewayMessage limits the characters that an error quotes from a gateway or an object store.
const maxGatewayMessage = 300

// gatewayMessage returns the message of an error body in the format of API Gateway or Lambda, or "" if there is none.
func gatewayMessage(body []byte) string {
	var response struct{ Message string }
	if json.Unmarshal(body, &response) != nil {
		return ""
	}
	// After a signature mismatch, AWS quotes the request that it expected, including the session token.
	message, _, _ := strings.Cut(response.Message, "The Canonical String")
	return sanitize(message)
}

// sanitize makes third-party text safe to include in an error: one printable line of bounded length.
func sanitize(text string) string {
	text = strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, strings.TrimSpace(text))
	if runes := []rune(text); len(runes) > maxGatewayMessage {
		text = string(runes[:maxGatewayMessage])
	}
	return text
}
