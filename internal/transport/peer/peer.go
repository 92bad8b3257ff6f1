// Package peer carries the calls between the servers of a deployment, as HTTP/1.1 requests to their API listeners.
//
// Invariants:
//   - A request is signed with the deployment's secret, which is never sent. It names its recipient, which serves it at
//     most once. A response is signed together with the signature of its request.
//   - A signature covers the length and the hash of the body, so it is verified before the body is read.
//   - A connection carries no body until the recipient has answered a ping on that connection.
//
// Pitfall: signatures hide nothing. Without TLS, message bodies cross the network in plain text.
package peer

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"io"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Path is the prefix of the path of a call. The name of the method follows it.
const Path = "/peer/v2/"

const (
	// headerCall has the sender, the recipient, the time in Unix milliseconds and the nonce, separated by spaces.
	headerCall = "Spillway-Call"
	// headerSignature has the SHA-256 hash of the body and the signature, in hexadecimal, separated by a space.
	headerSignature = "Spillway-Signature"
	// maxBodyBytes allows for the largest claim.
	maxBodyBytes = 2 * queue.MaxClaimBytes
	// statusFailed is the status of a signed response whose body is a failure.
	statusFailed = 422
)

// Identity identifies this server to the others.
type Identity interface {
	ID() ownership.ServerID
	// Secret returns the secret of the deployment, or nil until it is known.
	Secret() []byte
}

// failure is an error that the recipient's ownership.Handler returned.
type failure struct {
	Code    queue.Code `json:"code"`
	Message string     `json:"message"`
}

// envelope is what a signature covers besides the body. Its first field tells requests from responses.
type envelope [3]string

func requestEnvelope(method ownership.Method, call string) envelope {
	return envelope{"spillway request", string(method), call}
}

func responseEnvelope(status int, requestSignature string) envelope {
	return envelope{"spillway response", strconv.Itoa(status), requestSignature}
}

// sign returns the value of headerSignature.
func (e envelope) sign(secret, body []byte) string {
	hash := hashOf(body)
	return hash + " " + e.mac(secret, int64(len(body)), hash)
}

// verify reports whether signature is valid for a body of the given length. readBody verifies the body itself.
func (e envelope) verify(secret []byte, length int64, signature string) bool {
	hash, mac, _ := strings.Cut(signature, " ")
	return length >= 0 && length <= maxBodyBytes && hmac.Equal([]byte(mac), []byte(e.mac(secret, length, hash)))
}

func (e envelope) mac(secret []byte, length int64, hash string) string {
	signed := binary.AppendVarint(make([]byte, 0, 256), length)
	for _, field := range e {
		signed = append(binary.AppendUvarint(signed, uint64(len(field))), field...)
	}
	mac := hmac.New(sha256.New, secret)
	mac.Write(append(signed, hash...))
	return hex.EncodeToString(mac.Sum(nil))
}

func hashOf(body []byte) string {
	hash := sha256.Sum256(body)
	return hex.EncodeToString(hash[:])
}

// readBody reads the body of a request or response whose signature has been verified.
func readBody(r io.Reader, length int64, signature string) ([]byte, error) {
	body := make([]byte, length)
	if _, err := io.ReadFull(r, body); err != nil {
		return nil, err
	}
	if !strings.HasPrefix(signature, hashOf(body)) {
		return nil, errors.New("the body does not match its signature")
	}
	return body, nil
}
