package bucketbackup

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
)

// origin is the content of a generation's marker. It only helps people to tell servers apart, so it may be absent or unreadable.
type origin struct {
	Host   string `json:"host"`
	Folder string `json:"folder"`
}

// encodeOrigin returns the marker of a server on this host.
func encodeOrigin(dir string) []byte {
	host, _ := os.Hostname()
	if abs, err := filepath.Abs(dir); err == nil {
		dir = abs
	}
	data, _ := json.Marshal(origin{host, dir}) // strings cannot fail
	return data
}

// describeGeneration returns the flag that selects a generation, and what the bucket knows about its server.
func (c *catalog) describeGeneration(ctx context.Context, bucket Bucket, id generationID) string {
	var server string
	var o origin
	if data, err := bucket.Get(ctx, c.originMarker(id)); err == nil && json.Unmarshal(data, &o) == nil {
		server = fmt.Sprintf("host %.255q, folder %.1024q, ", o.Host, o.Folder)
	}
	last, _ := c.lastPoint(func(f logFile) bool { return f.generation == id })
	return fmt.Sprintf("--generation %s (%sbegan %s, last shipped %s)", id, server, formatTime(id.began()), formatTime(last.time))
}
