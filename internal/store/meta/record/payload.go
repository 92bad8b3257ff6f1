package record

import (
	"encoding/hex"
	"fmt"
	"hash/fnv"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// PayloadShards is the number of partitions of payload records: enough for the writes of a whole table (DynamoDB allows 1,000
// write units a second in each), few enough to list.
const PayloadShards = 64

// payloadPrefix begins the partitions of payload records.
const payloadPrefix = "p/"

// payloadTimeDigits is the length of the time that a payload's id begins with.
const payloadTimeDigits = 12

// expiringMark begins the id of a payload record that expires. It comes after all digits, so that the ranges of PayloadsOf
// leave these records out.
const expiringMark = "x"

// A payload record that expires lives payloadSlack longer than its topic keeps the messages. For the last payloadMargin of
// it they count as expired (Ref.GoneAt), so nobody reads a record that the store may have removed. Clocks of writers, readers
// and the store may differ by up to payloadMargin, less the time of one call.
const (
	payloadSlack  = 2 * queue.GracePeriod
	payloadMargin = queue.GracePeriod
)

// ExpiringPayloadID makes the id of a payload record of messages that became visible at a time and are kept for age. A
// store with a TTL deletes it some time after that. If the age is raised, the compactor moves the payload before (PayloadMove).
func ExpiringPayloadID(visible queue.Millis, age time.Duration, rest string) string {
	return expiringMark + PayloadID(visible.Add(age+payloadSlack), rest)
}

// PayloadExpires is when the payload record of that id expires; 0 for never.
func PayloadExpires(id string) queue.Millis {
	if rest, expires := strings.CutPrefix(id, expiringMark); expires { // readers ask for each ref
		if at, ok := PayloadTime(rest); ok {
			return at
		}
	}
	return 0
}

// PayloadID makes the id of a payload record of at: ids rise with time, so that those of a time can be
// listed. rest makes it unique.
func PayloadID(at queue.Millis, rest string) string {
	return payloadTime(at) + "-" + rest
}

func payloadTime(at queue.Millis) string {
	return fmt.Sprintf("%0*x", payloadTimeDigits, int64(max(at, 0)))
}

// PayloadTime is the time in an id; not ok if PayloadID did not make it, or the record expires.
func PayloadTime(id string) (queue.Millis, bool) {
	if len(id) <= payloadTimeDigits || id[payloadTimeDigits] != '-' {
		return 0, false
	}
	n, err := strconv.ParseInt(id[:payloadTimeDigits], 16, 64)
	return queue.Millis(n), err == nil && n >= 0
}

// PayloadPK is one of the partitions of payload records; shard is from 0 to PayloadShards-1.
func PayloadPK(shard int) string { return payloadPrefix + hex.EncodeToString([]byte{byte(shard)}) }

// PayloadsOf is the range of a shard's payload records whose ids were made of [from, to), without those that expire; from 0
// begins with the first of all.
func PayloadsOf(shard int, from, to queue.Millis, limit int) meta.Range {
	r := meta.Range{PK: PayloadPK(shard), To: payloadTime(to), Limit: limit}
	if from > 0 {
		r.From = payloadTime(from)
	}
	return r
}

// PayloadKey is the key of a payload.
func PayloadKey(id string) meta.Key {
	h := fnv.New32a()
	_, _ = h.Write([]byte(id)) // a hash never fails
	x := h.Sum32()
	x ^= x >> 16 // FNV alone mixes the last bytes badly
	x *= 0x85ebca6b
	x ^= x >> 13
	return meta.Key{PayloadPK(int(x % PayloadShards)), id}
}
