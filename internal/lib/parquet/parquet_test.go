package parquet_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"reflect"
	"runtime"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func write(t testing.TB, rows []queue.Row) []byte {
	t.Helper()
	var out bytes.Buffer
	w := parquet.NewWriter(&out)
	for i := range rows {
		if err := w.Write(&rows[i]); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

func read(t testing.TB, file []byte) []queue.Row {
	t.Helper()
	r, err := parquet.NewReader(bytes.NewReader(file), int64(len(file)))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = r.Close() }()
	var rows []queue.Row
	for {
		row, err := r.Next()
		if errors.Is(err, io.EOF) {
			if int64(len(rows)) != r.Rows() {
				t.Errorf("read %d rows of %d", len(rows), r.Rows())
			}
			return rows
		}
		if err != nil {
			t.Fatal(err)
		}
		rows = append(rows, *row)
	}
}

func TestRowsRoundTrip(t *testing.T) {
	rows := []queue.Row{
		{Segment: "s1", Offset: 0, Key: []byte("k"), Body: []byte(`{"a": "Grüße 🎉"}`), Size: 21, Headers: map[string]string{"b": "2", "a": "ä", "": ""}, Created: 1, Visible: 2, Expires: 3},
		{Segment: "s1", Offset: 1, Body: []byte{}, Created: 1798000000000, Visible: 1798000000001},
		{Segment: "s2", Offset: queue.MaxOffset, Key: []byte{0, 255}, Body: []byte{0xff, 0, '\n'}, Size: 3, Headers: map[string]string{"only": "one"}, Created: 5, Visible: 5},
		{Segment: "s2", Offset: 7, Size: 1 << 30, Created: 5, Visible: 5}, // without its body
	}
	file := write(t, rows)
	got := read(t, file)
	for i := range got {
		if len(got[i].Headers) == 0 {
			got[i].Headers = nil
		}
	}
	if !reflect.DeepEqual(got, rows) {
		t.Errorf("got  %+v\nwant %+v", got, rows)
	}
	if !bytes.Equal(file, write(t, rows)) {
		t.Error("equal rows produced different files")
	}
}

func TestAFileWithoutRowsOpens(t *testing.T) {
	if rows := read(t, write(t, nil)); len(rows) != 0 {
		t.Errorf("got %v", rows)
	}
}

func TestSeek(t *testing.T) {
	rows := make([]queue.Row, 1000)
	for i := range rows {
		rows[i] = queue.Row{Segment: "s", Offset: queue.Offset(i), Body: []byte("x"), Size: 1, Headers: map[string]string{"h": fmt.Sprint(i)}}
	}
	file := write(t, rows)
	r, err := parquet.NewReader(bytes.NewReader(file), int64(len(file)))
	if err != nil {
		t.Fatal(err)
	}
	for _, at := range []int64{999, 0, 500} {
		if err := r.SeekToRow(at); err != nil {
			t.Fatal(err)
		}
		if row, err := r.Next(); err != nil || row.Offset != queue.Offset(at) || row.Headers["h"] != fmt.Sprint(at) {
			t.Errorf("at %d: %+v, %v", at, row, err)
		}
	}
}

// Incompressible bodies are stored once, because statistics exclude them. Writing and reading need memory for a few row
// groups, not for the whole file.
func TestLargeFilesTakeLittleMemory_Slow(t *testing.T) {
	const size, count = 1 << 20, 256
	random := seed.Source(t)
	body := make([]byte, size)
	var file bytes.Buffer
	file.Grow(size*count + size)
	w := parquet.NewWriter(&file)
	before := heap()
	peak := before
	for i := range count {
		_, _ = random.Read(body)
		if err := w.Write(&queue.Row{Segment: "s", Offset: queue.Offset(i), Body: body, Size: size}); err != nil {
			t.Fatal(err)
		}
		if i%8 == 0 {
			peak = max(peak, heap())
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	if over := file.Len() - size*count; over > size {
		t.Errorf("the file is %d bytes longer than its bodies", over)
	}
	if used := peak - before; used > 96<<20 {
		t.Errorf("writing took %d MiB", used>>20)
	}
	r, err := parquet.NewReader(bytes.NewReader(file.Bytes()), int64(file.Len()))
	if err != nil {
		t.Fatal(err)
	}
	peak = before
	for i := range count {
		if row, err := r.Next(); err != nil || row.Size != size || row.Offset != queue.Offset(i) {
			t.Fatalf("row %d: %v", i, err)
		}
		if i%8 == 0 {
			peak = max(peak, heap())
		}
	}
	if used := peak - before; used > 96<<20 {
		t.Errorf("reading took %d MiB", used>>20)
	}
}

func heap() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

func TestNonParquetInputIsCorrupt(t *testing.T) {
	for _, file := range []string{"", "PAR1", "PAR1PAR1", strings.Repeat("x", 100), "PAR1" + strings.Repeat("\xff", 100) + "PAR1"} {
		if _, err := parquet.NewReader(strings.NewReader(file), int64(len(file))); !queue.Is(err, queue.KindCorrupt) {
			t.Errorf("%.10q: %v", file, err)
		}
	}
}

// A damaged file yields rows or an error, never a panic.
func TestDamagedFiles_Slow(t *testing.T) {
	file := write(t, []queue.Row{{Segment: "s", Key: []byte("k"), Body: []byte("body"), Size: 4, Headers: map[string]string{"a": "b"}}})
	random := seed.Rand(t)
	for range 2000 {
		damaged := bytes.Clone(file)
		for range 1 + random.IntN(3) {
			damaged[random.IntN(len(damaged))] = byte(random.Uint32())
		}
		readAll(damaged)
	}
}

func readAll(file []byte) {
	r, err := parquet.NewReader(bytes.NewReader(file), int64(len(file)))
	for i := 0; err == nil && i < 100; i++ {
		_, err = r.Next()
	}
}

func FuzzReader(f *testing.F) {
	f.Add(write(f, []queue.Row{{Segment: "s", Key: []byte("k"), Body: []byte("body"), Size: 4, Headers: map[string]string{"a": "b"}}}))
	f.Fuzz(func(_ *testing.T, file []byte) { readAll(file) })
}

// Concatenated files followed by the joined footer form one valid file.
func TestJoin(t *testing.T) {
	var all, footer []byte
	var want []queue.Row
	for i := range 5 {
		rows := make([]queue.Row, i*100) // the first has none
		for j := range rows {
			rows[j] = queue.Row{Segment: "s", Offset: queue.Offset(len(want) + j), Body: fmt.Appendf(nil, "%d of %d", j, i), Headers: map[string]string{"h": fmt.Sprint(i)}}
			rows[j].Size = int64(len(rows[j].Body))
		}
		file := write(t, rows)
		var err error
		if footer, err = parquet.Join(footer, file, int64(len(all))); err != nil {
			t.Fatal(err)
		}
		all, want = append(all, file...), append(want, rows...)
	}
	all = append(all, parquet.End(footer)...)
	if got := read(t, all); !reflect.DeepEqual(got, want) {
		t.Errorf("wrote %d rows, read %d rows that differ", len(want), len(got))
	}
	if _, err := parquet.Join(nil, []byte("PAR1"), 0); !queue.Is(err, queue.KindCorrupt) {
		t.Errorf("no file: %v", err)
	}
}
