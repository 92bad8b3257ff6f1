package record

import "github.com/spillway-mq/spillway/internal/store/meta"

// FormatNumber identifies a stored format. Package storeformat has the numbers of this program.
type FormatNumber int

// Format holds the newest format that a store may contain. It is an ordinary record, so that a backup includes it.
type Format struct {
	Number FormatNumber `json:"level"`
}

const formatPK = "format"

// FormatKey returns the key of the only Format record.
func FormatKey() meta.Key { return meta.Key{PK: formatPK, SK: "level"} }

// Key implements meta.Record.
func (f *Format) Key() meta.Key { return FormatKey() }

// Kind implements meta.Record.
func (f *Format) Kind() meta.Kind { return meta.KindFormat }
