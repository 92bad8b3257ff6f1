package messagecmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"mime"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/command"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type submitFlags struct {
	body, key, contentType, dedupID string
	headers                         []string
	delay, ttl                      units.Duration
	deliverAt                       app.DeliverAt
	create                          bool
}

func jobSubmit(env *app.Env) *cobra.Command {
	var f submitFlags
	var c *cobra.Command
	c = env.ConnectedCommand("submit QUEUE [FILE]", "Submit one job to a job queue, and print its ID",
		func(ctx context.Context, s *app.Connection, args []string) error {
			m, err := f.message(env, c.Flags(), args[1:])
			if err != nil {
				return err
			}
			body, release, err := f.openBody(ctx, env, c.Flags(), args[1:])
			if err != nil {
				return err
			}
			defer release()
			if _, err := openJobQueue(ctx, env, s, args[0], f.create, false); err != nil {
				return err
			}
			producer, err := client.NewProducer(s.Client, args[0], client.ProducerOptions{Lanes: 1, DeliveryTimeout: min(s.Timeout, maxDeliveryTimeout)})
			if err != nil {
				return err
			}
			producer.OnRetry(env.Reporter("", s.Endpoint).Unavailable)
			job, err := body.submit(ctx, producer, m)
			if err != nil {
				return err
			}
			if job.Duplicate && !s.JSON {
				env.Notify("a job with this --dedup-id exists, so nothing was stored")
			}
			return s.PrintLine(map[string]any{"id": job.JobID(), "duplicate": job.Duplicate}, "%s", job.JobID())
		})
	c.Long = c.Short + `.

The body is FILE, --body or standard input, unchanged and of up to 5 GiB. A FILE is always uploaded on its own, so that a worker
can get it as a URL. To submit one job for each line or row of a file, use "spillway produce QUEUE".`
	c.Example = `  spillway job submit videos talk.mp4 --key customer-7 --content-type video/mp4
  id=$(spillway job submit reports --create --body '{"month": "2026-01"}' --delay 1h)`
	fs := c.Flags()
	fs.StringVar(&f.body, "body", "", "`text` of the job, instead of FILE")
	fs.StringVar(&f.key, "key", "", "the job's `key`, such as a customer; keys share the workers fairly")
	fs.StringArrayVar(&f.headers, "header", nil, "header of the job, as `name=value`; may be repeated")
	fs.StringVar(&f.contentType, "content-type", "", "media `type` of the body; auto takes it from the extension of FILE")
	fs.StringVar(&f.dedupID, "dedup-id", "", "deduplication `id`; a repeat with the same --key within the queue's --dedup-window prints the ID of the first job")
	fs.Var(&f.delay, "delay", "how long the job waits before it can start")
	f.deliverAt.Register(fs, "the job")
	fs.Var(&f.ttl, "ttl", "time to live of the job")
	fs.BoolVar(&f.create, "create", false, "create the job queue if it does not exist")
	return c
}

// message returns the job without its body.
func (f *submitFlags) message(env *app.Env, fs *pflag.FlagSet, files []string) (m client.Message, _ error) {
	headers, err := setting.Pairs("--header", f.headers)
	if err := cmp.Or(err, f.deliverAt.Validate(fs), app.RejectEmpty(fs, "key", "dedup-id", "content-type")); err != nil {
		return m, err
	}
	if fs.Changed("body") && len(files) > 0 {
		return m, exit.Usagef("specify either FILE or --body, not both")
	}
	contentType := f.contentType
	if contentType == contentTypeAuto {
		if len(files) == 0 {
			return m, exit.Usagef("--content-type auto needs FILE")
		}
		contentType = mime.TypeByExtension(filepath.Ext(files[0]))
	}
	if contentType != "" {
		if headers, err = addContentType(headers, contentType); err != nil {
			return m, err
		}
	}
	m = client.Message{
		Key: []byte(f.key), Headers: command.WithHops(headers, app.Getenv(env.LookupEnv, command.EnvHops)),
		DedupID: f.dedupID, DeliverAt: f.deliverAt.Time, TTL: f.ttl.D,
	}
	if f.delay.Given {
		m.Delay = &f.delay.D
	}
	return m, queue.ValidateHeaders("--header", m.Headers)
}

// jobInput is the body of a job that is about to be submitted.
type jobInput struct {
	content *io.SectionReader
	upload  bool
}

func (f *submitFlags) openBody(ctx context.Context, env *app.Env, fs *pflag.FlagSet, files []string) (_ jobInput, release func(), _ error) {
	switch {
	case fs.Changed("body"):
		return jobInput{content: io.NewSectionReader(strings.NewReader(f.body), 0, int64(len(f.body)))}, func() {}, nil
	case len(files) == 0 && app.IsTerminal(env.Stdin):
		return jobInput{}, nil, exit.Usagef("missing argument FILE; or use --body, or a pipe")
	}
	path := "-"
	if len(files) > 0 {
		path = files[0]
	}
	content, release, err := openSized(ctx, env, path)
	if err != nil {
		return jobInput{}, nil, fmt.Errorf("read the job: %w", err)
	}
	return jobInput{content: content, upload: path != "-" || content.Size() > queue.DefaultMaxMessageBytes}, release, nil
}

func (in jobInput) submit(ctx context.Context, p *client.Producer, m client.Message) (client.Result, error) {
	future, err := in.send(ctx, p, m)
	_ = p.Close(ctx) // the Future has the outcome
	if err != nil {
		return client.Result{}, err
	}
	return future.Wait(ctx)
}

func (in jobInput) send(ctx context.Context, p *client.Producer, m client.Message) (_ *client.Future, err error) {
	if in.upload {
		return p.SendReader(ctx, m, in.content, in.content.Size(), client.UploadOptions{})
	}
	if m.Body, err = io.ReadAll(in.content); err != nil {
		return nil, err
	}
	return p.Send(ctx, m)
}

// openSized returns the content of a file, or of standard input for "-". A stream is buffered, because an upload needs its size.
func openSized(ctx context.Context, env *app.Env, path string) (_ *io.SectionReader, release func(), _ error) {
	source := env.Stdin
	if path != "-" {
		file, err := os.Open(path)
		if err != nil {
			return nil, nil, err
		}
		if info, err := file.Stat(); err == nil && info.Mode().IsRegular() {
			return io.NewSectionReader(file, 0, info.Size()), func() { _ = file.Close() }, nil
		}
		defer file.Close() //nolint:errcheck // it was only read
		source = file
	}
	buffer := command.NewResultBuffer()
	if _, err := io.Copy(buffer, input.Interruptible(ctx, source)); err != nil {
		buffer.Close()
		return nil, nil, err
	}
	return buffer.Content(), buffer.Close, nil
}
