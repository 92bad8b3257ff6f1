package parquet

import (
	"encoding/binary"
	"math"

	"github.com/parquet-go/parquet-go/encoding/thrift"
	"github.com/parquet-go/parquet-go/format"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	magic = "PAR1"
	// trailer is what follows the footer: its length and the magic.
	trailer = 4 + len(magic)
)

// Join notes the row groups of a file that stands at an offset of a longer one, behind those that footer has; footer is empty for
// the first. Files that are written one behind the other are one file when End of the last footer follows them. The footers of the
// files stay between them, where no reader looks.
func Join(footer []byte, file []byte, at int64) (next []byte, err error) {
	defer recovered(&err)
	one, err := footerOf(file)
	if err != nil {
		return nil, err
	}
	all := new(format.FileMetaData)
	if len(footer) > 0 {
		if err := thrift.Unmarshal(new(thrift.CompactProtocol), footer, all); err != nil {
			return nil, corrupt(err)
		}
	} else {
		*all = *one
		all.RowGroups, all.NumRows = nil, 0
	}
	if len(all.RowGroups)+len(one.RowGroups) > math.MaxInt16 {
		return nil, queue.TooLarge("row groups", math.MaxInt16, int64(len(all.RowGroups)+len(one.RowGroups)))
	}
	for _, group := range one.RowGroups {
		group.Ordinal = int16(len(all.RowGroups))
		move(&group.FileOffset, at)
		for i := range group.Columns {
			c := &group.Columns[i]
			for _, offset := range []*int64{
				&c.FileOffset, &c.OffsetIndexOffset, &c.ColumnIndexOffset, &c.MetaData.DataPageOffset, &c.MetaData.IndexPageOffset,
				&c.MetaData.DictionaryPageOffset, &c.MetaData.BloomFilterOffset,
			} {
				move(offset, at)
			}
		}
		all.RowGroups = append(all.RowGroups, group)
	}
	all.NumRows += one.NumRows
	return thrift.Marshal(new(thrift.CompactProtocol), all)
}

// move adds at to an offset, of which 0 means that there is none.
func move(offset *int64, at int64) {
	if *offset > 0 {
		*offset += at
	}
}

func footerOf(file []byte) (*format.FileMetaData, error) {
	end := len(file) - trailer
	if end < 0 || string(file[end+4:]) != magic || int64(binary.LittleEndian.Uint32(file[end:])) > int64(end) {
		return nil, corrupt(nil)
	}
	footer := new(format.FileMetaData)
	begin := end - int(binary.LittleEndian.Uint32(file[end:]))
	if err := thrift.Unmarshal(new(thrift.CompactProtocol), file[begin:end], footer); err != nil {
		return nil, corrupt(err)
	}
	return footer, nil
}

// End is the end of a file of which Join has given the footer.
func End(footer []byte) []byte {
	end := binary.LittleEndian.AppendUint32(append([]byte(nil), footer...), uint32(len(footer)))
	return append(end, magic...)
}
