package snsmsg

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// restorePrefix tells a restore token from a ConfirmationToken, which has only hex digits.
const restorePrefix = "restore-"

// restoreToken is the content of the token in an UnsubscribeConfirmation. It carries the settings of the removed
// subscription, so that nothing has to be stored and pruned. It is encrypted, because it appears in a URL and the endpoint
// may have a password.
type restoreToken struct {
	Expires      queue.Millis           `json:"expires"`
	Subscription record.SNSSubscription `json:"subscription"`
}

// IsRestoreToken reports whether a token has the form of a RestoreToken.
func IsRestoreToken(token string) bool { return strings.HasPrefix(token, restorePrefix) }

// RestoreToken returns the token that restores a removed subscription on the same topic until it expires.
func (s *Signer) RestoreToken(topic queue.TopicID, sub record.SNSSubscription, expires queue.Millis) string {
	content, _ := json.Marshal(restoreToken{expires, sub})             // strings, numbers and booleans always encode
	sealed := s.restoreCipher().Seal(nil, nil, content, []byte(topic)) //nolint:gosec // this cipher chooses a random nonce itself
	return restorePrefix + base64.RawURLEncoding.EncodeToString(sealed)
}

// OpenRestoreToken returns the settings in a RestoreToken, or false if it is forged, expired or for another topic.
func (s *Signer) OpenRestoreToken(topic queue.TopicID, token string, now queue.Millis) (_ record.SNSSubscription, ok bool) {
	sealed, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(token, restorePrefix))
	if err != nil {
		return record.SNSSubscription{}, false
	}
	var t restoreToken
	content, err := s.restoreCipher().Open(nil, nil, sealed, []byte(topic))
	if err != nil || json.Unmarshal(content, &t) != nil || now >= t.Expires {
		return record.SNSSubscription{}, false
	}
	return t.Subscription, true
}

func (s *Signer) restoreCipher() cipher.AEAD {
	// These calls fail only for a wrong key size or cipher.
	key, _ := hkdf.Expand(sha256.New, s.tokenKey[:], "restore token", sha256.Size)
	block, _ := aes.NewCipher(key)
	aead, _ := cipher.NewGCMWithRandomNonce(block)
	return aead
}
