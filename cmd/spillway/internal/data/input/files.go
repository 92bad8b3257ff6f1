package input

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// File is an input that can be read more than once.
type File struct {
	// Name is the slash-separated path within a folder. It is empty for a file that was specified directly.
	Name     string
	Size     int64
	Modified time.Time
	// Open returns the content and a function that releases it.
	Open func() (content io.ReaderAt, release func(), err error)
}

// FileOf returns a File for content that is already open.
func FileOf(content io.ReaderAt, size int64) File {
	return File{Size: size, Open: func() (io.ReaderAt, func(), error) { return content, func() {}, nil }}
}

// IsParquet reports whether the file starts like a Parquet file. A read error is left for the reader to report.
func (f *File) IsParquet() bool {
	content, release, err := f.Open()
	if err != nil {
		return false
	}
	defer release()
	head := make([]byte, len(parquetMagic))
	n, _ := io.NewSectionReader(content, 0, f.Size).ReadAt(head, 0)
	return string(head[:n]) == parquetMagic
}

// ListFolder returns the data files of a dataset written by Spark, DuckDB, Polars or pandas, sorted by name. Like those
// tools, it skips names that start with "_" or ".", such as _SUCCESS and checksum files.
func ListFolder(folder string) (files []File, err error) {
	err = fs.WalkDir(os.DirFS(folder), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		switch base := entry.Name(); {
		case base == "_temporary":
			return fmt.Errorf("has %s: the job that writes the folder has not finished", name)
		case base == "_delta_log", base == "_spark_metadata", base == ".hoodie":
			return fmt.Errorf("has %s, which says which files are current: write the table to plain Parquet files first", name)
		case (base[0] == '_' || base[0] == '.') && entry.IsDir() && !strings.Contains(base, "="):
			return fs.SkipDir
		case base[0] == '_' || base[0] == '.' || entry.IsDir():
			return nil
		}
		path := filepath.Join(folder, filepath.FromSlash(name))
		info, err := os.Stat(path)
		if err != nil {
			return err
		}
		if !info.Mode().IsRegular() {
			return fmt.Errorf("has %s, which is not a regular file", name)
		}
		files = append(files, File{Name: name, Size: info.Size(), Modified: info.ModTime(), Open: func() (io.ReaderAt, func(), error) {
			f, err := os.Open(path)
			return f, func() { _ = f.Close() }, err
		}})
		return nil
	})
	if err == nil && len(files) == 0 {
		err = errors.New("is a folder without data files")
	}
	return files, err
}

// partitionValue is a column value that a folder name such as key=c42/ assigns to all rows below it.
type partitionValue struct {
	column column
	value  string
}

// optionsFor returns o with the name and partition values of a file in a folder.
func (f *File) optionsFor(o Options) Options {
	o.ReadAhead = true
	if f.Name == "" {
		return o
	}
	o.Name = f.Name
	folders := strings.Split(f.Name, "/")
	for _, folder := range folders[:len(folders)-1] {
		name, value, isPartition := strings.Cut(folder, "=")
		if unescaped, err := url.PathUnescape(value); err == nil {
			value = unescaped
		}
		switch c, known := columnNamed(name); {
		case !isPartition, value == "__HIVE_DEFAULT_PARTITION__": // Hive's name for null
		case known && c <= columnDedupID:
			o.partition = append(o.partition, partitionValue{c, value})
		default:
			o.notify(fmt.Sprintf("the partition column %q is not a message field and is ignored", name))
		}
	}
	return o
}

// annotate adds the file name to err if the file is part of a folder.
func (f *File) annotate(err error) error {
	if f.Name == "" || err == nil || errors.Is(err, io.EOF) {
		return err
	}
	if bad, ok := errors.AsType[*BadRecord](err); ok {
		bad.Err = fmt.Errorf("%w (in %s)", bad.Err, f.Name)
		return bad
	}
	return fmt.Errorf("%s: %w", f.Name, err)
}

// open returns the content, which is released when ctx is done.
func (f *File) open(ctx context.Context) (*io.SectionReader, error) {
	content, release, err := f.Open()
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, release)
	return io.NewSectionReader(content, 0, f.Size), nil
}

// Concat returns a reader of the records of all files in order, which stops when ctx is done. Unlike New, it supports
// Parquet. Files are opened lazily, so the errors that New would return come from Next.
func Concat(ctx context.Context, files []File, o Options) Reader {
	return &concatenation{ctx: ctx, files: files, options: o.withDefaultLimit()}
}

type concatenation struct {
	ctx     context.Context // bounds the lifetime of the reader
	options Options
	// files[0] is the current file. reader reads it and is nil until the file is opened; release closes it.
	files   []File
	reader  Reader
	release context.CancelFunc
}

// Next implements Reader.
func (c *concatenation) Next(rec *Record) error {
	for len(c.files) > 0 {
		err := c.nextOfFile(rec)
		if !errors.Is(err, io.EOF) {
			rec.File = c.files[0].Name
			return c.files[0].annotate(err)
		}
		c.release()
		c.files, c.reader = c.files[1:], nil
	}
	return io.EOF
}

func (c *concatenation) nextOfFile(rec *Record) error {
	if c.reader != nil {
		return c.reader.Next(rec)
	}
	var ctx context.Context
	ctx, c.release = context.WithCancel(c.ctx)
	content, err := c.files[0].open(ctx)
	if err != nil {
		return err
	}
	if o := c.files[0].optionsFor(c.options); o.Format.IsParquet() {
		c.reader, err = openParquet(content, content.Size(), o)
	} else {
		c.reader, err = New(ctx, content, o)
	}
	if err != nil {
		return err
	}
	return c.reader.Next(rec)
}
