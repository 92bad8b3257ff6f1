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
	// trailer is the size of what follows the footer: the footer's length and the magic.
	trailer = 4 + len(magic)
)

// Join appends the row groups of file to footer and returns the new footer. at is the offset of file in the
// concatenated output, and footer is empty for the first file. The concatenated files, followed by End of the final
// footer, form one valid Parquet file. The original footers remain between the row groups, where readers ignore them.
func Join(footer []byte, file []byte, at int64) (next []byte, err error) {
	defer recoverAsCorrupt(&err)
	added, err := footerOf(file)
	if err != nil {
		return nil, err
	}
	all := new(format.FileMetaData)
	if len(footer) > 0 {
		if err := thrift.Unmarshal(new(thrift.CompactProtocol), footer, all); err != nil {
			return nil, corrupt(err)
		}
	} else {
		*all = *added
		all.RowGroups, all.NumRows = nil, 0
	}
	if len(all.RowGroups)+len(added.RowGroups) > math.MaxInt16 {
		return nil, queue.TooLarge("row groups", math.MaxInt16, int64(len(all.RowGroups)+len(added.RowGroups)))
	}
	for _, group := range added.RowGroups {
		group.Ordinal = int16(len(all.RowGroups))
		shiftOffset(&group.FileOffset, at)
		for i := range group.Columns {
			c := &group.Columns[i]
			for _, offset := range []*int64{
				&c.FileOffset, &c.OffsetIndexOffset, &c.ColumnIndexOffset, &c.MetaData.DataPageOffset, &c.MetaData.IndexPageOffset,
				&c.MetaData.DictionaryPageOffset, &c.MetaData.BloomFilterOffset,
			} {
				shiftOffset(offset, at)
			}
		}
		all.RowGroups = append(all.RowGroups, group)
	}
	all.NumRows += added.NumRows
	return thrift.Marshal(new(thrift.CompactProtocol), all)
}

// shiftOffset adds at to an offset, unless the offset is 0, which means unset.
func shiftOffset(offset *int64, at int64) {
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

// End returns the bytes that terminate a concatenated file, given the final footer from Join.
func End(footer []byte) []byte {
	end := binary.LittleEndian.AppendUint32(append([]byte(nil), footer...), uint32(len(footer)))
	return append(end, magic...)
}
