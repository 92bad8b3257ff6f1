package snsmsg

import (
	"crypto"
	"crypto/rsa"
	"crypto/sha1" // #nosec G505 -- SNS's SignatureVersion 1
	"crypto/sha256"
	"encoding/base64"
	"sync"
)

// signaturesPerMap bounds the cache to about 9 MB. It exceeds the messages that one dispatcher holds.
const signaturesPerMap = 8192

// Signer signs envelopes with the deployment's key. A signature takes about a millisecond, so the subscribers of a
// message share it through a cache. A Signer is safe for concurrent use.
type Signer struct {
	// Certificate is in PEM form. It is served at CertificatePath, which includes its fingerprint, because receivers
	// cache certificates by URL.
	Certificate     []byte
	CertificatePath string

	key      *rsa.PrivateKey
	tokenKey [sha256.Size]byte

	mu                sync.Mutex // guards the two maps of the cache
	current, previous map[digest]signature
}

type digest struct {
	hash crypto.Hash
	sum  [sha256.Size]byte
}

// signature computes a signature on its first call.
type signature func() (string, error)

// Sign sets e.Signature, using SHA-256 if e.SignatureVersion is "2" and otherwise SHA-1.
func (s *Signer) Sign(e *Envelope) (err error) {
	text := e.appendSignedText(make([]byte, 0, 2048))
	d := digest{hash: crypto.SHA1}
	if e.SignatureVersion == "2" {
		d = digest{crypto.SHA256, sha256.Sum256(text)}
	} else {
		sum := sha1.Sum(text) // #nosec G401 -- SNS's SignatureVersion 1
		copy(d.sum[:], sum[:])
	}
	e.Signature, err = s.lookup(d)()
	return err
}

// lookup returns the cache's entry for a digest, which it adds if necessary.
func (s *Signer) lookup(d digest) signature {
	s.mu.Lock()
	defer s.mu.Unlock()
	if cached := s.current[d]; cached != nil {
		return cached
	}
	if cached := s.previous[d]; cached != nil {
		return cached
	}
	if len(s.current) == signaturesPerMap {
		s.previous, s.current = s.current, make(map[digest]signature)
	}
	s.current[d] = sync.OnceValues(func() (string, error) { return s.compute(d) })
	return s.current[d]
}

func (s *Signer) compute(d digest) (string, error) {
	raw, err := rsa.SignPKCS1v15(nil, s.key, d.hash, d.sum[:d.hash.Size()])
	return base64.StdEncoding.EncodeToString(raw), err
}
