package load

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
)

// Beginning returns a checksum of the first records of an input and their positions. It returns "" if the input has
// fewer records.
func Beginning(r input.Reader, records uint64) (string, error) {
	sum := sha256.New()
	out := json.NewEncoder(sum)
	for read := uint64(0); read < records; {
		var rec input.Record
		err := r.Next(&rec)
		bad, lost := new(input.BadRecord), 1
		switch {
		case errors.Is(err, io.EOF):
			return "", nil
		case errors.As(err, &bad):
			rec, lost = input.Record{Line: bad.Line}, max(bad.Lost, 1)
		case err != nil:
			return "", err
		}
		if err := out.Encode(&rec); err != nil {
			return "", err
		}
		read += uint64(lost)
	}
	return hex.EncodeToString(sum.Sum(nil)), nil
}
