package input

import (
	"bufio"
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// sampleLines is the number of lines in which the header of a CSV file is searched.
const sampleLines = 30

// skipTitle advances src to the header row of a CSV file. delimiter is empty if it has to be detected.
func skipTitle(src *lineReader, delimiter string, o Options) error {
	header := o.HeaderLine
	if header == 0 {
		header = detectHeaderLine(src, delimiter, o)
	}
	for src.line < header-1 {
		if _, _, err := src.next(); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return err
		}
	}
	if header > 1 && len(firstLine(src.src.Reader)) == 0 {
		return fmt.Errorf("--header-line: the input ends before line %d", header)
	}
	return nil
}

// detectHeaderLine returns the line of a header that is below a title, or 0 if the first row is the header. A wrong
// guess would drop records, so the first row stays the header in case of doubt, and the user is told either way.
func detectHeaderLine(src *lineReader, delimiter string, o Options) int {
	firstDelimiter, _ := detectDelimiter(firstLine(src.src.Reader), o.Name) // empty if it is ambiguous
	firstDelimiter = cmp.Or(delimiter, firstDelimiter, ",")
	if !o.ReadAhead && !mayStartWithTitle(sampleRows(src, 2, firstDelimiter)) {
		return 0
	}
	rows := sampleRows(src, sampleLines, firstDelimiter)
	if len(rows) == 0 || rows[0].hasRequiredColumn(o) {
		return 0
	}
	delimiters := []string{"\t", ";", ",", "|"}
	if delimiter != "" || len(rows) > 1 && len(rows[0].cells) > 1 && len(rows[0].cells) == len(rows[1].cells) {
		delimiters = []string{firstDelimiter}
	}
	for _, candidate := range delimiters {
		rows = sampleRows(src, sampleLines, candidate)
		for i := 1; i < len(rows); i++ {
			layout := titledTable{title: rows[:i], header: rows[i], data: rows[i+1:]}
			if !layout.isPossible(o) {
				continue
			}
			line := layout.header.line
			if !layout.isLikely(candidate == firstDelimiter, o) {
				o.notify(fmt.Sprintf("line %d is read as the header; if it is a title, use --header-line %d", rows[0].line, line))
				return 0
			}
			o.notify(fmt.Sprintf("line %d is read as the header, and the title above it is skipped; --header-line changes that", line))
			return line
		}
	}
	return 0
}

// mayStartWithTitle decides from the first two lines of a stream whether to wait for more. It is false if the second
// line is a valid record, which must be sent without delay.
func mayStartWithTitle(rows []sampleRow) bool {
	return len(rows) > 0 && rows[0].line == 1 && rows[0].values == 1 && (len(rows) == 1 || rows[1].width > rows[0].width)
}

// titledTable is one way to divide the first rows of a file.
type titledTable struct {
	title  []sampleRow
	header sampleRow
	data   []sampleRow
}

// isPossible reports whether the header is wider than the title, can name columns, and fits most of the data.
func (t titledTable) isPossible(o Options) bool {
	if t.header.afterGap && t.header.hasRequiredColumn(o) {
		return true
	}
	titleWidth := 0
	for _, row := range t.title {
		if row.values > 1 && !t.header.afterGap { // more likely a header that lacks a name
			return false
		}
		titleWidth = max(titleWidth, row.width)
	}
	if t.header.values < 2 || t.header.width <= titleWidth || t.header.hasNumber() && !t.header.afterGap {
		return false
	}
	fitting := 0
	for _, row := range t.data {
		if len(row.cells) >= t.header.width && row.width <= t.header.width && row.width > titleWidth {
			fitting++
		}
	}
	return 2*fitting > len(t.data)
}

// isLikely distinguishes a titled table from a single column whose values contain a delimiter. sameDelimiter is set
// if the first row implies the table's delimiter, so that the rows would be invalid as a single column.
func (t titledTable) isLikely(sameDelimiter bool, o Options) bool {
	padded := len(t.title[0].cells) >= t.header.width // as spreadsheets write a title
	if padded || t.header.afterGap || t.header.hasRequiredColumn(o) {
		return true
	}
	if !slices.ContainsFunc(t.data, func(row sampleRow) bool { return !row.hasNumber() }) {
		return true // only the header has no number
	}
	isProse := strings.HasPrefix(t.header.cells[1], " ") // such as "Doe, Jane"
	return sameDelimiter && len(t.title) == 1 && !isProse
}

// sampleRow is a row that has at least one value.
type sampleRow struct {
	line  int
	cells []string
	// values counts the non-empty cells, and width counts the cells up to the last of them.
	values, width int
	// afterGap is set if the row above is empty.
	afterGap bool
}

// hasNumber reports whether a cell is a number or a date, which column names rarely are.
func (r sampleRow) hasNumber() bool {
	return slices.ContainsFunc(r.cells, func(cell string) bool {
		return strings.ContainsFunc(cell, unicode.IsDigit) && !strings.ContainsFunc(cell, unicode.IsLetter)
	})
}

// hasRequiredColumn reports whether the row names a column that the options require of the header.
func (r sampleRow) hasRequiredColumn(o Options) bool {
	required := normalize(cmp.Or(o.BodyColumn, strings.TrimPrefix(o.Key, "$.")))
	return slices.ContainsFunc(r.cells, func(cell string) bool {
		if o.Format == Table {
			c, _ := columnNamed(cell)
			return c == columnBody || c == columnBodyBase64
		}
		return required != "" && normalize(cell) == required
	})
}

// sampleRows parses the next lines without consuming them. Only their shape matters, so encoding/csv is good enough.
func sampleRows(src *lineReader, lines int, delimiter string) (rows []sampleRow) {
	parser := csv.NewReader(strings.NewReader(peekLines(src.src.Reader, lines, src.cr)))
	parser.Comma, _ = utf8.DecodeRuneInString(delimiter)
	parser.FieldsPerRecord = -1
	parser.LazyQuotes = true
	previousEnd := 0
	for {
		cells, err := parser.Read()
		if err != nil {
			return rows
		}
		line, _ := parser.FieldPos(0)
		row := sampleRow{line: src.line + line, cells: cells, afterGap: line > previousEnd+1}
		for i, cell := range cells {
			if strings.TrimSpace(cell) != "" {
				row.values++
				row.width = i + 1
			}
		}
		if row.values > 0 {
			rows = append(rows, row)
			previousEnd = line + strings.Count(strings.Join(cells, ""), "\n")
		}
	}
}

// peekLines returns the next lines with LF endings, or as much of them as fits in the buffer. afterCR is set if the
// last consumed byte is a CR.
func peekLines(r *bufio.Reader, lines int, afterCR bool) string {
	var out strings.Builder
	for n := 0; lines > 0; n++ {
		head, err := r.Peek(n + 1)
		if err != nil { // the next read returns the error again
			break
		}
		switch c := head[n]; {
		case c == '\n' && afterCR:
		case c == '\n' || c == '\r':
			out.WriteByte('\n')
			lines--
		default:
			out.WriteByte(c)
		}
		afterCR = head[n] == '\r'
	}
	return out.String()
}
