package input

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// csvReader reads each CSV row as a JSON object, keeping the column order. It skips blank rows, and empty cells in
// unnamed columns.
//
// It does not use encoding/csv, which ends rows only at LF, rewrites line endings inside cells, and does not report
// which quote is unclosed.
type csvReader struct {
	src       *lineReader
	delimiter []byte
	columns   []string
	selection selection
	// text holds the cells of the current row back to back, and ends holds the end offset of each.
	text []byte
	ends []int
	bad  error // first error in any line of the current row
	body bytes.Buffer
	// blank holds the characters that are allowed between a delimiter and a quote.
	blank string
	// spaced is set if a space follows every delimiter in the header row. That space is then stripped from all cells.
	spaced bool
	// backslashEscapes is set if \" and \\ inside quotes stand for a quote and a backslash.
	backslashEscapes bool
	// emptyRow, if set, is called with the line number of each skipped row.
	emptyRow func(line int)
	// trailingRows is Options.TrailingRows.
	trailingRows func(count int)
}

var quote = []byte(`"`)

func newCSV(src *lineReader, o Options) (*csvReader, error) {
	c := &csvReader{src: src, backslashEscapes: o.backslashEscapes}
	var err error
	if c.delimiter, err = readPreamble(src, o); err != nil {
		return nil, err
	}
	c.blank = strings.Trim(" ", string(c.delimiter))
	c.spaced = c.blank != "" && isSpaced(outsideQuotes(firstLine(src.src.Reader)), string(c.delimiter))
	var bad *BadRecord
	if _, err := c.read(); errors.As(err, &bad) {
		return nil, fmt.Errorf("the first row must name the columns: %w", err)
	} else if err != nil {
		return nil, err
	}
	for i := range c.ends {
		name := string(c.cell(i))
		if name != "" && slices.Contains(c.columns, name) {
			return nil, fmt.Errorf("two columns are named %q", name)
		}
		c.columns = append(c.columns, name)
	}
	for len(c.columns) > 1 && c.columns[len(c.columns)-1] == "" {
		c.columns = c.columns[:len(c.columns)-1]
	}
	if o.EmptyRow != nil {
		c.emptyRow = func(line int) { o.EmptyRow(o.Name, line) }
	}
	c.trailingRows = o.TrailingRows
	if c.selection, err = selectColumns(c.columns, o); err != nil {
		return nil, err
	}
	return c, nil
}

// outsideQuotes replaces each quoted part of a line with a single placeholder character.
func outsideQuotes(line []byte) string {
	parts := strings.Split(string(line), `"`)
	for i := 1; i < len(parts); i += 2 {
		parts[i] = "_"
	}
	return strings.Join(parts, "")
}

// isSpaced reports whether a space follows every delimiter in a row, ignoring trailing delimiters.
func isSpaced(row, delimiter string) bool {
	row = strings.TrimRight(row, delimiter+" \r\n")
	n := strings.Count(row, delimiter)
	return n > 0 && n == strings.Count(row, delimiter+" ")
}

// readPreamble skips what precedes the header: a spreadsheet's "sep=;" line, PowerShell's "#TYPE …" line and a title.
// It returns the delimiter from the options, or else from the "sep=" line, or else the one detected in the header.
func readPreamble(src *lineReader, o Options) ([]byte, error) {
	line, named := bytes.TrimRight(firstLine(src.src.Reader), "\r\n"), ""
	sep, ok := bytes.CutPrefix(bytes.Trim(line, `"`), []byte("sep="))
	if ok = ok && len(sep) == 1; ok {
		named = string(sep)
	}
	if ok || bytes.HasPrefix(line, []byte("#TYPE ")) {
		for line = nil; len(line) == 0; {
			var err error
			if line, _, err = src.next(); err != nil {
				return nil, err
			}
		}
	}
	if o.Delimiter != 0 {
		named = string(o.Delimiter)
	}
	if err := skipTitle(src, named, o); err != nil {
		return nil, err
	}
	if named != "" {
		return []byte(named), nil
	}
	detected, err := detectDelimiter(firstLine(src.src.Reader), o.Name)
	return []byte(detected), err
}

func detectDelimiter(line []byte, fileName string) (string, error) {
	plain := outsideQuotes(line)
	commas := strings.Count(plain, ",")
	for _, other := range []string{"\t", ";", "|"} { // column names never contain tabs
		n := strings.Count(plain, other)
		switch {
		case n > 0 && (commas == 0 || other == "\t"):
			return other, nil
		case n > 0 && n >= commas:
			return "", fmt.Errorf("the first row contains both commas and %q: choose one with --delimiter", other)
		}
	}
	if ext, _ := extension(fileName); commas == 0 && (ext == ".tsv" || ext == ".tab") { // a single column
		return "\t", nil
	}
	return ",", nil
}

// Next implements Reader.
func (c *csvReader) Next(rec *Record) error {
	line, err := c.readFull()
	if err != nil {
		return err
	}
	c.body.Reset()
	before := byte('{')
	for i := range c.ends {
		value, name := c.cell(i), ""
		if i < len(c.columns) {
			name = c.columns[i]
		}
		if name == "" && len(value) == 0 {
			continue
		}
		if name == "" && i != slices.Index(c.columns, "") {
			return &BadRecord{Line: line, Err: unnamedColumn(i)}
		}
		c.write(before, []byte(name))
		c.write(':', value)
		before = ','
	}
	if before == '{' {
		c.body.WriteByte(before)
	}
	c.body.WriteByte('}')
	*rec = Record{Body: c.body.Bytes(), Line: line}
	if c.selection.body >= 0 {
		rec.Body = c.cell(c.selection.body)
		rec.Key = c.selection.keyInBody(rec.Body)
	}
	if c.selection.key >= 0 {
		rec.Key = c.cell(c.selection.key)
	}
	return nil
}

// mismatchError is the error for a row that does not have the columns of the header.
type mismatchError struct{ error }

func unnamedColumn(i int) error {
	return mismatchError{fmt.Errorf("column %d has a value, but no name in the first row", i+1)}
}

// write appends the separator before and then text as a JSON string.
func (c *csvReader) write(before byte, text []byte) {
	c.body.WriteByte(before)
	if !bytes.ContainsFunc(text, func(r rune) bool { return r < ' ' || r == '"' || r == '\\' }) {
		c.body.WriteByte('"') // fast path: nothing to escape
		c.body.Write(text)
		c.body.WriteByte('"')
		return
	}
	encoder := json.NewEncoder(&c.body)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(string(text)) // encoding a string cannot fail
	c.body.Truncate(c.body.Len() - 1)
}

func (c *csvReader) cell(i int) []byte {
	if i == 0 {
		return c.text[:c.ends[0]]
	}
	return c.text[c.ends[i-1]:c.ends[i]]
}

// readFull is like read, but rejects a row with fewer cells than the header.
func (c *csvReader) readFull() (line int, err error) {
	if line, err = c.read(); err == nil && len(c.ends) < len(c.columns) {
		short := fmt.Errorf("has only %d of %d columns (delimiter %q)", len(c.ends), len(c.columns), c.delimiter)
		err = &BadRecord{Line: line, Err: mismatchError{short}}
	}
	return line, err
}

// read reads the next non-blank row and returns the line on which it starts.
func (c *csvReader) read() (start int, err error) {
	c.text, c.ends, c.bad = c.text[:0], c.ends[:0], nil
	line, err := c.skipEmptyRows()
	if err != nil {
		return 0, err
	}
	start = c.src.line
	for more := true; more; {
		cell, quoted := bytes.CutPrefix(bytes.TrimLeft(line, c.blank), quote)
		if !quoted {
			cell, line, more = bytes.Cut(line, c.delimiter)
			if c.spaced && len(c.ends) > 0 {
				cell = bytes.TrimPrefix(cell, []byte(" "))
			}
			c.text = append(c.text, cell...)
			c.ends = append(c.ends, len(c.text))
			continue
		}
		opened := c.src.line
		if line, err = c.quoted(cell, start); err != nil {
			return 0, err
		}
		line = bytes.TrimLeft(line, c.blank)
		more = len(line) > 0
		line, quoted = bytes.CutPrefix(line, c.delimiter)
		if more && !quoted {
			return 0, skippedLines(start, c.src.line, fmt.Sprintf("unexpected text after the quoted value that opens in line %d", opened))
		}
	}
	if len(c.text) > c.src.limit {
		c.bad = cmp.Or(c.bad, tooLong(c.src.limit))
	}
	if c.bad != nil {
		return 0, &BadRecord{Line: start, Err: c.bad}
	}
	return start, nil
}

// skipEmptyRows returns the next line that has a value, and reports the empty rows before it. A blank line counts as a
// row only in a single-column file, where Polars and DuckDB write null that way, and only if it is not trailing.
func (c *csvReader) skipEmptyRows() ([]byte, error) {
	reported := 0
	for unreported := c.src.line + 1; ; {
		line, err := c.next()
		if errors.Is(err, io.EOF) && c.trailingRows != nil {
			c.trailingRows(reported)
		}
		if err != nil {
			return nil, err
		}
		single, hasValue := len(c.columns) == 1, len(bytes.Trim(line, string(c.delimiter)+" ")) > 0
		if c.emptyRow != nil && len(line) > 0 {
			for ; single && unreported < c.src.line; unreported++ {
				c.emptyRow(unreported)
				reported++
			}
			unreported++
			if !hasValue && (single || bytes.Contains(line, c.delimiter)) {
				c.emptyRow(c.src.line)
				reported++
			}
		}
		if hasValue {
			return line, nil
		}
	}
}

// quoted reads a cell from just after its opening quote, and returns the text after the closing quote.
func (c *csvReader) quoted(line []byte, start int) (rest []byte, err error) {
	opened := c.src.line
	for {
		if c.backslashEscapes {
			line = c.unescape(line)
		}
		part, rest, closed := bytes.Cut(line, quote)
		c.text = append(c.text, part...)
		if closed {
			line, closed = bytes.CutPrefix(rest, quote)
			if !closed || c.backslashEscapes {
				c.ends = append(c.ends, len(c.text))
				return rest, nil
			}
			c.text = append(c.text, '"')
			continue
		}
		if len(c.text) > c.src.limit {
			return nil, skippedLines(start, c.src.line, fmt.Sprintf("the quote that opens in line %d is not closed within %d bytes (--max-record)", opened, c.src.limit))
		}
		line, err = c.next()
		if errors.Is(err, io.EOF) {
			return nil, incomplete(skippedLines(start, c.src.line, fmt.Sprintf("the quote that opens in line %d is never closed", opened)))
		}
		if err != nil {
			return nil, err
		}
		c.text = append(c.text, c.src.before...)
	}
}

// unescape appends the text of a quoted cell up to its closing quote or the end of the line, and returns the rest.
func (c *csvReader) unescape(line []byte) []byte {
	for len(line) > 0 && line[0] != '"' {
		if line[0] == '\\' && len(line) > 1 && (line[1] == '"' || line[1] == '\\') {
			line = line[1:]
		}
		c.text, line = append(c.text, line[0]), line[1:]
	}
	return line
}

// next reads a line and records its error, if any. A bad line is still returned, because its quotes determine where the
// row ends.
func (c *csvReader) next() ([]byte, error) {
	line, bad, err := c.src.next()
	c.bad = cmp.Or(c.bad, bad)
	return line, err
}
