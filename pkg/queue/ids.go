package queue

import (
	"crypto/rand"
	"encoding/base32"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"io"
	mathrand "math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"time"
)

// TopicID is the immutable identity of a topic: 16 characters. Names point to it.
type TopicID string

// SegmentID is the identity of a segment: 16 characters, never reused.
type SegmentID string

// SubscriptionID is the identity of a subscription. One that is deleted and created again gets a new id.
type SubscriptionID string

// EntryID is the identity of an entry of the delayed index.
type EntryID string

// Offset is the position of a message in its segment: 0, 1, 2, … without gaps.
type Offset uint64

// Epoch is a fencing token: it only increases and is never reused.
type Epoch uint64

// ClaimID identifies one claim. At least 72 of its bits are random, which makes a receipt unforgeable.
type ClaimID [12]byte

// String returns the id in hexadecimal.
func (c ClaimID) String() string { return hex.EncodeToString(c[:]) }

const (
	idBytes = 10
	idChars = 16
	// idAlphabet is Crockford's base32 in lower case, which omits letters that look like digits.
	idAlphabet = "0123456789abcdefghjkmnpqrstvwxyz"
	// maxDigits is the number of decimal digits of the largest uint64.
	maxDigits = 20
	// MaxOffset bounds offsets so that arithmetic on them cannot overflow.
	MaxOffset Offset = 1<<53 - 1
)

var idEncoding = base32.NewEncoding(idAlphabet).WithPadding(base32.NoPadding)

var receiptEncoding = base64.RawURLEncoding.Strict()

// IDs generates random ids. It is safe for concurrent use if its source of randomness is.
type IDs struct{ source io.Reader }

// NewIDs returns a generator that reads from source, or from crypto/rand if source is nil. A seeded *rand.ChaCha8
// yields reproducible ids, and is wrapped in a mutex so that it is safe for concurrent use.
func NewIDs(source io.Reader) *IDs {
	if seeded, ok := source.(*mathrand.ChaCha8); ok {
		source = &lockedSource{source: seeded}
	}
	return &IDs{source: source}
}

type lockedSource struct {
	mu     sync.Mutex // guards source
	source io.Reader
}

// Read implements io.Reader.
func (s *lockedSource) Read(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Read(b)
}

func (g *IDs) fill(b []byte) {
	if g.source == nil {
		_, _ = rand.Read(b) // never returns an error; it crashes the program instead
		return
	}
	// Read into a copy. Passing b to an interface method would move it to the heap on the crypto/rand path as well.
	buf := make([]byte, len(b))
	if _, err := io.ReadFull(g.source, buf); err != nil {
		// Without randomness ids would not be unique.
		panic("queue: read from the source of randomness: " + err.Error())
	}
	copy(b, buf)
}

// ID returns a new id of 16 characters, which encode 80 random bits.
func (g *IDs) ID() string {
	var b [idBytes]byte
	g.fill(b[:])
	return idOf(b[:])
}

// idOf encodes the bytes of an id as text.
func idOf(b []byte) string {
	var text [idChars]byte
	idEncoding.Encode(text[:], b[:idBytes])
	return string(text[:])
}

// Topic returns a new TopicID.
func (g *IDs) Topic() TopicID { return TopicID(g.ID()) }

// Segment returns a new SegmentID.
func (g *IDs) Segment() SegmentID { return SegmentID(g.ID()) }

// Subscription returns a new SubscriptionID.
func (g *IDs) Subscription() SubscriptionID { return SubscriptionID(g.ID()) }

// Entry returns a new EntryID.
func (g *IDs) Entry() EntryID { return EntryID(g.ID()) }

// Claim returns a new ClaimID.
func (g *IDs) Claim() ClaimID {
	var c ClaimID
	g.fill(c[:])
	return c
}

// Nonce returns 16 random bytes, which distinguish batches with equal content.
func (g *IDs) Nonce() (n [16]byte) {
	g.fill(n[:])
	return n
}

// Jitter returns a random duration from d/2 to d. d must not be negative.
func (g *IDs) Jitter(d time.Duration) time.Duration {
	n := g.Nonce()
	return d/2 + time.Duration(binary.BigEndian.Uint64(n[:8])%uint64(d-d/2+1))
}

// ValidID reports whether s is a well-formed id.
func ValidID(s string) bool {
	if len(s) != idChars {
		return false
	}
	for i := range len(s) {
		if strings.IndexByte(idAlphabet, s[i]) < 0 {
			return false
		}
	}
	return true
}

// MessageID permanently identifies a message by its segment and offset.
type MessageID struct {
	Segment SegmentID
	Offset  Offset
}

// String returns the id in the API's format, "<segment id>-<offset>".
func (m MessageID) String() string {
	return string(m.AppendTo(make([]byte, 0, idChars+1+maxDigits)))
}

// AppendTo appends the result of String to dst.
func (m MessageID) AppendTo(dst []byte) []byte {
	dst = append(append(dst, m.Segment...), '-')
	return strconv.AppendUint(dst, uint64(m.Offset), 10)
}

// ParseMessageID parses the format of MessageID.String. The error is of KindInvalid with Field "id".
func ParseMessageID(s string) (MessageID, error) {
	seg, off, ok := strings.Cut(s, "-")
	n, err := parseCanonical(off)
	if !ok || err != nil || !ValidID(seg) || Offset(n) > MaxOffset {
		return MessageID{}, Invalid("id", nil, "is not a message id, <segment id>-<offset>")
	}
	return MessageID{SegmentID(seg), Offset(n)}, nil
}

// DelayedID identifies a delayed message. It contains the visible time with which the message was put into the delayed
// index, which locates it there unless the delay was edited.
type DelayedID struct {
	Visible Millis
	Entry   EntryID
	Index   uint32
}

// String returns the id in the format "<visible ms>-<entry id>-<index>".
func (d DelayedID) String() string {
	return strconv.FormatInt(int64(d.Visible), 10) + "-" + string(d.Entry) + "-" + strconv.FormatUint(uint64(d.Index), 10)
}

// ParseDelayedID parses the format of DelayedID.String. The error is of KindInvalid with Field "id".
func ParseDelayedID(s string) (DelayedID, error) {
	parts := strings.Split(s, "-")
	bad := Invalid("id", nil, "is not a delayed message id")
	if len(parts) != 3 || !ValidID(parts[1]) {
		return DelayedID{}, bad
	}
	ms, err1 := parseCanonical(parts[0])
	idx, err2 := parseCanonical(parts[2])
	if err1 != nil || err2 != nil || ms == 0 || ms > uint64(MaxOffset) || idx >= MaxBatchRecords {
		return DelayedID{}, bad
	}
	return DelayedID{Millis(ms), EntryID(parts[1]), uint32(idx)}, nil
}

// NthID returns the message ID or delayed ID that comes n after first. Both end in a number.
func NthID(first string, n int) string {
	i := strings.LastIndexByte(first, '-') + 1
	last, err := parseCanonical(first[i:])
	if err != nil || n == 0 {
		return first
	}
	return first[:i] + strconv.FormatUint(last+uint64(n), 10)
}

// parseCanonical reads a decimal without sign, leading zeros or spaces.
func parseCanonical(s string) (uint64, error) {
	if len(s) > 1 && s[0] == '0' {
		return 0, strconv.ErrSyntax
	}
	return strconv.ParseUint(s, 10, 64)
}

// Receipt proves a claim on the messages [Lo, Hi) of a segment, usually a single one. It is opaque to callers. It needs
// no signature, because the server compares it with the claim, whose id cannot be guessed.
type Receipt struct {
	Segment SegmentID
	Claim   ClaimID
	Lo, Hi  Offset
}

const (
	receiptVersion = 1
	// receiptFixed is the length of the fields before the offsets, and maxReceipt is the maximum length of a receipt.
	receiptFixed = 1 + idBytes + len(ClaimID{})
	maxReceipt   = receiptFixed + 2*binary.MaxVarintLen64
)

// String returns the receipt in URL-safe base64.
func (r Receipt) String() string { return string(r.AppendTo(make([]byte, 0, 2*maxReceipt))) }

// AppendTo appends the result of String to dst.
func (r Receipt) AppendTo(dst []byte) []byte {
	b := make([]byte, 1+idBytes, maxReceipt)
	b[0] = receiptVersion
	var segment [idChars]byte
	copy(segment[:], r.Segment)
	n, _ := idEncoding.Decode(b[1:], segment[:]) // an invalid id decodes to fewer bytes, which makes the receipt invalid
	b = append(b[:1+n], r.Claim[:]...)
	b = binary.AppendUvarint(b, uint64(r.Lo))
	b = binary.AppendUvarint(b, uint64(r.Hi-r.Lo))
	return receiptEncoding.AppendEncode(dst, b)
}

// ParseReceipt parses the format of Receipt.String. The error is of KindInvalid with Field "receipts".
// It also accepts the receipt handle that a trigger on an SQS queue gives its handler, which continues after a dot and
// may use the standard base64 alphabet.
func ParseReceipt(s string) (Receipt, error) {
	s, _, isHandle := strings.Cut(s, ".")
	if isHandle {
		s = strings.Map(toURLAlphabet, s)
	}
	r, ok := parseReceipt(s)
	if !ok {
		return Receipt{}, Invalid("receipts", nil, "is not a receipt")
	}
	return r, nil
}

// toURLAlphabet maps a character of standard base64 to URL-safe base64. A space stands for a plus sign that a client did
// not escape in a query string or form.
func toURLAlphabet(c rune) rune {
	switch c {
	case '+', ' ':
		return '-'
	case '/':
		return '_'
	}
	return c
}

func parseReceipt(s string) (r Receipt, ok bool) {
	var text [2 * maxReceipt]byte
	if len(s) > len(text) {
		return Receipt{}, false
	}
	var buf [2 * maxReceipt]byte
	n, err := receiptEncoding.Decode(buf[:], text[:copy(text[:], s)])
	b := buf[:n]
	if err != nil || len(b) < receiptFixed+2 || b[0] != receiptVersion {
		return Receipt{}, false
	}
	r.Segment = SegmentID(idOf(b[1 : 1+idBytes]))
	copy(r.Claim[:], b[1+idBytes:receiptFixed])
	lo, n1 := binary.Uvarint(b[receiptFixed:])
	if n1 <= 0 {
		return Receipt{}, false
	}
	count, n2 := binary.Uvarint(b[receiptFixed+n1:])
	if n2 <= 0 || receiptFixed+n1+n2 != len(b) || lo > uint64(MaxOffset) || count == 0 || count > MaxClaimMessages {
		return Receipt{}, false
	}
	r.Lo, r.Hi = Offset(lo), Offset(lo+count)
	return r, true
}

// EntryIDOf derives an EntryID deterministically from 16 bytes.
func EntryIDOf(b [16]byte) EntryID {
	return EntryID(idOf(b[len(b)-idBytes:]))
}
