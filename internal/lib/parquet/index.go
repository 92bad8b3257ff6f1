package parquet

import (
	"encoding/json"
	"fmt"
	"strconv"
)

// rangeIndex is a pandas RangeIndex, which is stored in the file's metadata instead of a column. pandas also converts
// an index of evenly spaced integers to a RangeIndex, so a named range may be user data.
type rangeIndex struct {
	Name  any   `json:"name"`
	Start int64 `json:"start"`
	Stop  int64 `json:"stop"`
	Step  int64 `json:"step"`
}

// applyPandasIndex applies one entry of index_columns: the name of a column, or a range.
func applyPandasIndex(root *node, entry json.RawMessage) error {
	if entry[0] != '{' {
		var name any
		err := json.Unmarshal(entry, &name)
		if n := root.child(fmt.Sprint(name)); n != nil {
			n.index = true
		}
		return err
	}
	index := new(rangeIndex)
	if err := json.Unmarshal(entry, index); err != nil {
		return err
	}
	if index.Name != nil && root.child(fmt.Sprint(index.Name)) == nil {
		root.rangeIndex = index
	}
	return nil
}

func (r *rangeIndex) column() Column {
	return Column{Name: fmt.Sprint(r.Name), Type: "pandas.RangeIndex", Index: true}
}

// value returns the index value of a row. It fails if the range does not match the row count: each file of a
// partitioned dataset stores the range of the whole data frame, which does not identify the file's own rows.
func (r *rangeIndex) value(row, rows int64) Value {
	last, next := r.Start+(rows-1)*r.Step, r.Start+rows*r.Step
	if fits := last < r.Stop && r.Stop <= next || next <= r.Stop && r.Stop < last; !fits {
		return Value{Err: fmt.Errorf("the index in the metadata does not match the file's %d rows: write the data frame with index=True", rows)}
	}
	return Value{Kind: Number, Text: strconv.FormatInt(r.Start+row*r.Step, 10)}
}
