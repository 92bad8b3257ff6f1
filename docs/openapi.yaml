openapi: 3.1.0
info:
  title: Spillway
  version: "1"
  summary: A job queue, message queue and log without brokers.
  description: |
    Times are RFC 3339 with milliseconds, in UTC; requests may use any time zone. Durations are numbers of seconds,
    fractions allowed, rounded to milliseconds. Field names are case-sensitive. Unknown or duplicate fields and query
    parameters, unpaired surrogates, nesting deeper than 64 levels, and trailing data after the JSON value are
    `invalid_argument`. An empty body is the same as `{}`. A request body may have at most 10485760 bytes, before
    compression if it is sent with `Content-Encoding: gzip`. Long JSON responses are compressed for callers that accept
    gzip.

    Batch requests (messages, receipts, references, uploads) return 200 with one result per entry, in order; a rejected
    entry has an `error` there and does not affect the others. A request that cannot be parsed (a value of the wrong
    type, an unknown field) fails as a whole.

    Objects in responses may gain fields in later versions, which a client must ignore. A request with `wait` can take
    that long to return, so set a client timeout of at least 30 seconds.

    Listings take `limit` and `cursor`, and return `next_cursor` while there are more entries. HEAD is supported
    wherever GET is. A connection is closed after 30 seconds without progress in sending the request body or reading the
    response; claimed messages that were not received are released. Every response has an `X-Request-Id`; a request may
    set its own, 1 to 128 printable ASCII characters without spaces. 429 and 503 responses have `Retry-After`.

    A successful change of a topic, link, subscription, trigger or schedule has the header `Spillway-Warning` if the
    server's configuration file will undo it, or can no longer be applied. A purge, truncation or deletion has it if the
    server's disk is short of space and something still keeps the bodies. Show its text to the user; do not parse it.

    Every response of a server has the header `Spillway-Deployment`, an opaque ID that is the same for all processes
    that share their storage. Any request may send this header. A server with another ID then responds with 421 and
    `wrong_deployment`, before it checks the token or does anything else. The Lambda functions have no ID, and ignore
    the header.

    While topic ownership is on, every response has `Spillway-Server`, an opaque ID of the responding process. If one
    server owns a topic, responses about that topic have its ID in `Spillway-Owner`. A client
    can save a hop by sending the topic's requests to that server, but every server accepts them.
  license:
    name: Apache-2.0
    identifier: Apache-2.0
servers:
  - url: http://127.0.0.1:8080
security:
  - {}
  - bearer: []
tags:
  - name: topics
  - name: streams
    description: Seal, truncate, rename, fork, fence and link topics.
  - name: produce
  - name: consume
  - name: jobs
    description: Job queues, whose jobs have a status, progress and a result, and can be cancelled.
  - name: triggers
    description: Push messages to a function, a webhook or a command.
  - name: read
    description: Read messages without claiming them.
  - name: delayed
    description: Messages that are not visible yet.
  - name: schedules
    description: Messages that are appended at recurring times.
  - name: diagnosis
    description: Find out why messages are not delivered, and act on them.
  - name: operations

paths:
  /v1/topics:
    get:
      operationId: listTopics
      tags: [topics]
      summary: List topics and links by name.
      parameters:
        - $ref: "#/components/parameters/Prefix"
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TopicList" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    put:
      operationId: createTopic
      tags: [topics]
      summary: Create a topic.
      description: |
        Idempotent. Omitted fields take their defaults in a new topic. An existing topic is not changed, and the request
        fails with `topic_exists` only if the topic differs in a setting that the request names.
      requestBody:
        content:
          application/json:
            schema: { $ref: "#/components/schemas/TopicConfig" }
      responses:
        "201":
          description: The topic was created.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" }, ETag: { $ref: "#/components/headers/ConfigTag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TopicStatus" }
        "200":
          description: It already exists, and has the settings that the request names.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" }, ETag: { $ref: "#/components/headers/ConfigTag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TopicStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    get:
      operationId: getTopic
      tags: [topics]
      summary: Get the configuration and status of a topic.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" }, ETag: { $ref: "#/components/headers/ConfigTag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TopicStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    patch:
      operationId: updateTopic
      tags: [topics]
      summary: Update the configuration or attributes of a topic.
      description: |
        Omitted fields are left unchanged.
      parameters:
        - $ref: "#/components/parameters/IfMatch"
      requestBody:
        content:
          application/json:
            schema: { $ref: "#/components/schemas/TopicPatch" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" }, ETag: { $ref: "#/components/headers/ConfigTag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TopicStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    delete:
      operationId: deleteTopic
      tags: [topics]
      summary: Delete a topic and its messages.
      parameters:
        - $ref: "#/components/parameters/IfEmpty"
      responses:
        "204":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/seal:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: sealTopic
      tags: [streams]
      summary: Seal a topic permanently.
      description: |
        Idempotent. Producing then fails with `topic_sealed`. Link names are rejected.
      requestBody:
        content:
          application/json:
            schema: { $ref: "#/components/schemas/SealRequest" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" }, ETag: { $ref: "#/components/headers/ConfigTag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TopicStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/truncate:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: truncateTopic
      tags: [streams]
      summary: Drop the messages before a position.
      description: |
        The start never moves back. A message id truncates only its own segment and that segment's predecessors. Link
        names are rejected. Repeating the request with `latest` or a future time also drops messages produced in
        between.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/TruncateRequest" }
      responses:
        "200":
          description: The status with the new start.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" }, ETag: { $ref: "#/components/headers/ConfigTag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TopicStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/rename:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: renameTopic
      tags: [streams]
      summary: Rename a topic.
      description: |
        Idempotent until the old name is reused. Fails with `topic_exists` if the new name is taken. Link names are
        rejected.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/RenameRequest" }
      responses:
        "200":
          description: The status under the new name.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" }, ETag: { $ref: "#/components/headers/ConfigTag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TopicStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/redrive:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: startRedrive
      tags: [consume]
      summary: Send the messages of a dead-letter topic back or to another topic, or discard them.
      description: |
        The server makes one pass over the unfinished messages of one of this topic's subscriptions. It appends each
        message to its destination and acknowledges it here in one transaction. A subscription has one redrive at a
        time; starting another fails with `redrive_running`.
      requestBody:
        content:
          application/json:
            schema: { $ref: "#/components/schemas/RedriveRequest" }
      responses:
        "201":
          description: Started.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Redrive" }
        "200":
          description: An identical redrive is already running.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Redrive" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    get:
      operationId: listRedrives
      tags: [consume]
      summary: List redrives, newest first. They are kept for 14 days after they end.
      parameters:
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/RedriveList" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/redrive/{id}:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/RedriveIdPath"
    get:
      operationId: getRedrive
      tags: [consume]
      summary: Get the progress of a redrive.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Redrive" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    delete:
      operationId: cancelRedrive
      tags: [consume]
      summary: Cancel a redrive. Messages that were already moved stay moved.
      responses:
        "200":
          description: Its final state and counts.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Redrive" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/fork:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: forkTopic
      tags: [streams]
      summary: Create a topic that shares the messages before a position.
      description: |
        Nothing is copied. The fork inherits the configuration, but not subscriptions or delayed messages. Fails with
        `topic_exists` if anything but the same fork has the name.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/ForkRequest" }
      responses:
        "201":
          description: The status of the new topic.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" }, ETag: { $ref: "#/components/headers/ConfigTag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TopicStatus" }
        "200":
          description: An earlier request with the same position already created the fork.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" }, ETag: { $ref: "#/components/headers/ConfigTag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TopicStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/fence:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    put:
      operationId: fenceTopic
      tags: [streams]
      summary: Set the fencing token, whose holder becomes the only writer.
      description: |
        Idempotent. Producing without this token then fails with `fenced`. So does this request if `if` does not match
        the current token.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/FenceRequest" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Fence" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/links/{link}:
    parameters:
      - $ref: "#/components/parameters/LinkPath"
    put:
      operationId: setLink
      tags: [streams]
      summary: Create a link, or point it to another topic.
      description: |
        If the target is a link, its current topic is stored. Fails with `topic_exists` if a topic has the link's name.
        Links are listed with the topics.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/LinkRequest" }
      responses:
        "201":
          description: The link was created.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Link" }
        "200":
          description: The link existed, and now points to the target.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Link" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    get:
      operationId: getLink
      tags: [streams]
      summary: Get the target of a link.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Link" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    delete:
      operationId: deleteLink
      tags: [streams]
      summary: Delete a link, but not its topic.
      responses:
        "204":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/segments:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    get:
      operationId: listSegments
      tags: [topics]
      summary: List segments in order of creation.
      parameters:
        - $ref: "#/components/parameters/State"
        - name: sort
          in: query
          description: With `load`, the only page has the open segments, the busiest first.
          schema: { type: string, enum: [load] }
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/SegmentList" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/segments/{segment}/records:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SegmentPath"
    get:
      operationId: readRecords
      tags: [read]
      summary: Read a segment as a log.
      description: |
        With `Accept: application/vnd.spillway.batch` the response is a stream of frames.

        After a response with `primary_changed`, continue from its `next_offset` and `history`, and call `follow` or
        `heartbeat` first, because a restore or a failover may also have taken back segments and leases. With a synchronous standby, a
        read fails with `unavailable` instead of returning messages that the standby does not have.
      parameters:
        - $ref: "#/components/parameters/OffsetQuery"
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Wait"
        - $ref: "#/components/parameters/TopicIdQuery"
        - $ref: "#/components/parameters/IncludeRedriven"
        - $ref: "#/components/parameters/BodyBytes"
        - $ref: "#/components/parameters/History"
      responses:
        "200":
          description: Records in order; the list may be empty.
          headers:
            X-Request-Id: { $ref: "#/components/headers/RequestId" }
            Spillway-Next-Offset: { description: The value of `next_offset` when the response is a stream of frames., schema: { type: integer, format: int64 } }
            Spillway-End-Of-Segment: { description: The value of `end_of_segment` when the response is a stream of frames., schema: { type: boolean } }
            Spillway-Dropped: { description: The value of `dropped` when the response is a stream of frames; absent if 0., schema: { type: integer, format: int64 } }
            Spillway-History: { description: The value of `history` when the response is a stream of frames., schema: { type: string } }
            Spillway-Primary-Changed: { description: The value of `primary_changed` when the response is a stream of frames; absent if false., schema: { type: boolean } }
            Spillway-Successors: { description: The value of `successors` when the response is a stream of frames., schema: { type: string } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/RecordList" }
            application/vnd.spillway.batch:
              schema: { $ref: "#/components/schemas/Frames" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/segments/{segment}/split:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SegmentPath"
    post:
      operationId: splitSegment
      tags: [topics]
      summary: Split an open segment manually.
      description: |
        The successors cover exactly the segment's slots. Fails with `segment_sealed` if the segment is already sealed,
        and with `segment_bounds` if the topic's maximum would be exceeded. After `outcome_unknown`, list the segments
        to see whether the split happened; retrying is safe.
      requestBody:
        content:
          application/json:
            schema: { $ref: "#/components/schemas/SplitRequest" }
      responses:
        "200":
          description: The change that was made, or that would be made in a dry run.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/SegmentChange" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/segments/merge:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: mergeSegments
      tags: [topics]
      summary: Merge adjacent open segments manually.
      description: |
        Fails as a split does, or with `segment_bounds` if the topic would fall below its minimum.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/MergeRequest" }
      responses:
        "200":
          description: The change that was made, or that would be made in a dry run.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/SegmentChange" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/events:
    get:
      operationId: listEvents
      tags: [topics]
      summary: List splits, merges and hot segments, newest first.
      description: |
        At least the last 1000 events are kept, for at most 90 days.
      parameters:
        - $ref: "#/components/parameters/TopicQuery"
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/EventList" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/messages:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: produce
      tags: [produce]
      summary: Produce messages.
      description: |
        A body of type `application/vnd.spillway.batch` is one encoded batch (docs/internals/formats.md), which the
        server stores without decoding its messages. The producer is given by the headers
        `Spillway-Producer-Id` and `Spillway-Producer-Sequence`.
      parameters:
        - $ref: "#/components/parameters/IdempotencyKey"
        - $ref: "#/components/parameters/ProducerId"
        - $ref: "#/components/parameters/ProducerSequence"
        - $ref: "#/components/parameters/FenceHeader"
        - $ref: "#/components/parameters/ExpectedOffsetQuery"
        - $ref: "#/components/parameters/Copies"
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/ProduceRequest" }
          application/vnd.spillway.batch:
            schema: { $ref: "#/components/schemas/Batch" }
      responses:
        "200":
          description: The result for each message; for an encoded batch, runs of consecutive results.
          headers:
            X-Request-Id: { $ref: "#/components/headers/RequestId" }
            Idempotent-Replayed: { $ref: "#/components/headers/Replayed" }
            Spillway-Linger: { $ref: "#/components/headers/Linger" }
          content:
            application/json:
              schema:
                oneOf:
                  - { $ref: "#/components/schemas/ProduceAnswer" }
                  - { $ref: "#/components/schemas/RunsAnswer" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    get:
      operationId: peek
      tags: [read]
      summary: Peek at messages without claiming them.
      description: |
        Visible messages come first, then, with `include_delayed`, delayed ones, which have a `delayed_id`. An upload above 1 MiB comes by reference.

        With `text`, `key`, `key_base64`, `header` or `newest_first`, the request is a search: it examines up to `budget` messages and returns
        those that match. A page of a search may be empty although it has a `next_cursor`. A search cannot be combined with
        `include_delayed`.
      parameters:
        - $ref: "#/components/parameters/SegmentQuery"
        - $ref: "#/components/parameters/OffsetQuery"
        - $ref: "#/components/parameters/FromQuery"
        - $ref: "#/components/parameters/IncludeDelayed"
        - { name: subscription, in: query, description: "Only messages that match this subscription's filter, whether consumed or not. An empty page is not necessarily the last.", schema: { type: string } }
        - { name: key, in: query, description: Only messages with this key., schema: { type: string }, example: c42 }
        - { name: key_base64, in: query, description: Used instead of `key` if the bytes are not UTF-8., schema: { type: string } }
        - { name: header, in: query, description: "Only messages that have this header, given as `NAME:VALUE`.", schema: { type: string }, example: "kind:new" }
        - name: text
          in: query
          description: |
            Only messages whose body contains this text in its first MiB, ignoring case, or whose SQS `MessageId` it is.
            It implies `newest_first`. A page also ends after about 64 MiB of bodies.
          schema: { type: string, minLength: 1 }
        - name: newest_first
          in: query
          description: |
            Start with the newest message, and end at `from` or `offset`. Each segment is read backwards, and up to 128
            segments at a time are merged by `visible_at`.
          schema: { type: boolean }
        - $ref: "#/components/parameters/Budget"
        - $ref: "#/components/parameters/BodyBytes"
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/MessageList" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/messages/{id}:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/JobIdPath"
    get:
      operationId: getMessage
      tags: [read]
      summary: Read one message.
      description: |
        An upload above 1 MiB comes by reference. If no message has the ID, a job queue takes it as a job's, and returns that job's current
        message, which may be delayed. The queue's own topics for dead letters and results return those of the job.
      parameters:
        - $ref: "#/components/parameters/BodyBytes"
        - $ref: "#/components/parameters/Download"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Message" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/results/{id}:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/JobIdPath"
    get:
      operationId: getResult
      tags: [read]
      summary: Look up or wait for the result of a job.
      description: |
        The path names the result topic, and the right to read it suffices. The error is `result_lookup_disabled` unless the
        subscription exists, has a `result_lookup` and sends its results there. It is `message_not_found` for an ID of which nothing is known.
        `key`, `reason` and `progress` also need `produce`, `consume` or `read` on the job's topic. An uploaded result comes by reference.
      parameters:
        - { name: topic, in: query, required: true, description: The job's topic., schema: { $ref: "#/components/schemas/Name" } }
        - { name: subscription, in: query, required: true, description: The subscription that runs the job., schema: { $ref: "#/components/schemas/Name" } }
        - $ref: "#/components/parameters/LookupWait"
        - $ref: "#/components/parameters/BodyBytes"
      responses:
        "200":
          description: The state of the job.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/JobResult" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/results/wait:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    get:
      operationId: waitForResults
      tags: [read]
      summary: Wait for the results of many jobs.
      description: |
        Responds as soon as one of the jobs has ended, with what `getResult` returns for each job that has. The rights and errors are those of `getResult`.
      parameters:
        - { name: topic, in: query, required: true, description: The jobs' topic., schema: { $ref: "#/components/schemas/Name" } }
        - { name: subscription, in: query, required: true, description: The subscription that runs the jobs., schema: { $ref: "#/components/schemas/Name" } }
        - $ref: "#/components/parameters/JobIds"
        - $ref: "#/components/parameters/LookupWait"
        - $ref: "#/components/parameters/JobsWaited"
        - $ref: "#/components/parameters/BodyBytes"
      responses:
        "200":
          description: The jobs that have ended, if any.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/JobWait" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/job-queue:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    put:
      operationId: createJobQueue
      tags: [jobs]
      summary: Create a job queue.
      description: |
        Creates the topic with its subscription `workers`, and the topics `NAME.results`, `NAME.dead` and `NAME.done`. Jobs are
        submitted with an ordinary send, and a worker is an ordinary consumer of `workers`.

        Idempotent: it completes a creation that was interrupted, and otherwise does what `openJobQueue` does. It also applies a limit,
        rate or retry setting that differs from what was last named, unless the queue is declared or that value was replaced within the last day.
      requestBody:
        content:
          application/json:
            schema: { $ref: "#/components/schemas/JobQueueConfig" }
      responses:
        "201":
          description: The job queue was created.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/JobQueue" }
        "200":
          description: It already exists, and has the settings that the request names, except for those in `difference`.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/JobQueue" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    get:
      operationId: getJobQueue
      tags: [jobs]
      summary: Get the state and the counts of a job queue.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/JobQueueStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/job-queue/open:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: openJobQueue
      tags: [jobs]
      summary: Open a job queue that exists.
      description: |
        Changes nothing, and needs no administrator. Fails with `topic_not_found` unless the queue has been created completely, with
        `not_job_queue` for another topic, and with `topic_exists` or `subscription_exists` if the request names a change that could drop or
        reorder jobs. If the response has `needs_update`, send the same body to `createJobQueue`.
      requestBody:
        content:
          application/json:
            schema: { $ref: "#/components/schemas/JobQueueConfig" }
      responses:
        "200":
          description: The job queue has the settings that the request names, except for those in `difference`.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/JobQueue" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/jobs/{id}:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/JobIdPath"
    get:
      operationId: getJob
      tags: [jobs]
      summary: Look up or wait for the status of a job.
      description: |
        Responds like `getResult`, but without the result, which needs the right to read the result topic. It follows a redrive to the
        job's final outcome. Fails with `message_not_found` for an ID that cannot be known, and with `not_job_queue` for another topic.
      parameters:
        - $ref: "#/components/parameters/LookupWait"
      responses:
        "200":
          description: The state of the job.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/JobResult" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/jobs/wait:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    get:
      operationId: waitForJobs
      tags: [jobs]
      summary: Wait for the end of many jobs.
      description: |
        Responds like `waitForResults`, but without the results. The rights and errors are those of `getJob`.
      parameters:
        - $ref: "#/components/parameters/JobIds"
        - $ref: "#/components/parameters/LookupWait"
        - $ref: "#/components/parameters/JobsWaited"
      responses:
        "200":
          description: The jobs that have ended, if any.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/JobWait" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/jobs/{id}/cancel:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/JobIdPath"
    post:
      operationId: cancelJob
      tags: [jobs]
      summary: Cancel a job.
      description: |
        The job may be delayed, queued, waiting for a retry or running. It then gets neither a result nor a dead letter. Idempotent.
      responses:
        "200":
          description: "The job is cancelled, or had already ended in another way."
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/CancelResult" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/jobs/{id}/retry:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/JobIdPath"
    post:
      operationId: retryJob
      tags: [jobs]
      summary: Redrive one failed job.
      description: |
        The ID stays valid for lookups and cancels. A job that is not `dead_lettered` stays as it is. Fails with `conflict` if the job's
        dead letter is gone, and with `topic_sealed` for a sealed queue.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/RetryResult" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/raw:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: produceRaw
      tags: [produce]
      summary: Store the request's body as one message.
      description: |
        For the senders of webhooks. The body may have any media type, and may be empty. `Content-Type` becomes the
        message header `content-type`. Status 200 means that the message is stored; the result never has an `error`.
        A delay or a dedup ID that the topic would ignore is `invalid_argument`, and so is the name of a header that
        may hold a credential.
      security:
        - {}
        - bearer: []
        - basic: []
      parameters:
        - { name: key, in: query, description: The message's key., schema: { type: string, maxLength: 1024 }, example: uploads }
        - { name: key_header, in: query, description: The request header that holds the key. The request must have it., schema: { type: string } }
        - { name: dedup_id, in: query, description: The message's dedup ID., schema: { type: string, maxLength: 128 } }
        - { name: dedup_id_header, in: query, description: The request header that holds the dedup ID. The request must have it., schema: { type: string } }
        - { name: delay, in: query, description: Seconds until the message becomes visible., schema: { type: number, format: double, minimum: 0 } }
        - { name: deliver_at, in: query, description: "When the message becomes visible, instead of `delay`. A time in the past means now.", schema: { type: string, format: date-time } }
        - { name: ttl, in: query, description: Seconds until the message expires., schema: { type: number, format: double, minimum: 0.001 } }
        - name: headers
          in: query
          description: Request headers to store as message headers, separated by commas. They get names in lower case. Missing ones are left out.
          schema: { type: string }
          example: X-Event-Type,X-Signature
        - $ref: "#/components/parameters/IdempotencyKey"
        - $ref: "#/components/parameters/ProducerId"
        - $ref: "#/components/parameters/ProducerSequence"
        - $ref: "#/components/parameters/FenceHeader"
      requestBody:
        content:
          "*/*":
            schema: { type: string, format: binary }
      responses:
        "200":
          description: The message is stored.
          headers:
            X-Request-Id: { $ref: "#/components/headers/RequestId" }
            Idempotent-Replayed: { $ref: "#/components/headers/Replayed" }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ProduceResult" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/uploads:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: createUploads
      tags: [produce]
      summary: Get presigned URLs for uploading large payloads.
      description: |
        `objects` requests URLs that upload an object in one PUT each. The other fields are the steps of a multipart upload:
        `start` it, `sign` its parts and PUT them in any order, and `complete` or `abort` it. Then submit the object as a reference.

        Each URL is valid only for the stated size and checksum. Status 412 in response to a PUT, or 409 with the code `exists`, means that an earlier attempt has stored it.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/UploadsRequest" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/UploadsAnswer" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/references:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: submitReferences
      tags: [produce]
      summary: Submit uploaded objects.
      description: |
        Returns one result per message: an accepted batch file has one for each of its records, in order, a
        rejected one has a single result.

        The server reads no uploaded body. So a message without a key is `invalid_argument` if the topic's `partition_key` would take one from
        its body or, in a batch file, from its headers, unless the reference has `key_derived`.
      parameters:
        - $ref: "#/components/parameters/Copies"
        - $ref: "#/components/parameters/IdempotencyKey"
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/ReferencesRequest" }
      responses:
        "200":
          description: Success.
          headers:
            X-Request-Id: { $ref: "#/components/headers/RequestId" }
            Idempotent-Replayed: { $ref: "#/components/headers/Replayed" }
            Spillway-Linger: { $ref: "#/components/headers/Linger" }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ProduceAnswer" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/delayed:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    get:
      operationId: listDelayed
      tags: [delayed]
      summary: List delayed messages by the time they become visible.
      parameters:
        - $ref: "#/components/parameters/BodyBytes"
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/DelayedList" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/delayed/{id}:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/DelayedIdPath"
    get:
      operationId: getDelayed
      tags: [delayed]
      summary: Read one delayed message.
      parameters:
        - $ref: "#/components/parameters/BodyBytes"
        - $ref: "#/components/parameters/Download"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Message" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    patch:
      operationId: editDelayed
      tags: [delayed]
      summary: Edit a delayed message.
      description: |
        Fails with `already_promoted` once the message is visible. The response omits the key, headers and body unless
        the token has the `consume` or `read` right. An edit does not extend the time to live, so a time at which the message
        has expired is `invalid_argument`. The message keeps its place in its key's order, unless its due time changes.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/DelayedPatch" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Message" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    delete:
      operationId: cancelDelayed
      tags: [delayed]
      summary: Cancel a delayed message.
      description: |
        Fails with `already_promoted` once the message is visible. A cancelled message leaves no record, so cancelling it
        again fails with `delayed_not_found` until its original visible time, and with `already_promoted` afterwards. Send an
        `Idempotency-Key`, so that a retry gets the result of the first attempt.
      parameters:
        - $ref: "#/components/parameters/IdempotencyKey"
      responses:
        "204":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/named:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - name: name
        in: query
        required: true
        description: The name of the delayed message, which responses show as its `dedup_id`. It is 1 to 128 bytes of UTF-8, without control characters.
        schema: { type: string, minLength: 1, maxLength: 128 }
        example: reminder/42
    get:
      operationId: getNamed
      tags: [delayed]
      summary: Read the delayed message that has a name.
      description: |
        Fails with `delayed_not_found` or `already_promoted` if no message of that name is waiting.
      parameters:
        - $ref: "#/components/parameters/NameKey"
        - $ref: "#/components/parameters/NameKeyBase64"
        - $ref: "#/components/parameters/BodyBytes"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Message" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    put:
      operationId: replaceNamed
      tags: [delayed]
      summary: Schedule a message under a name, in place of the one that is waiting.
      description: |
        Removes the waiting message of that name, if there is one, and stores the new one, in one transaction. The new message
        is never dropped as a duplicate, and keeps nothing of the old one. Its delay counts from now. A delay that the topic
        would ignore is `invalid_argument`, and so is one that outlasts the time to live. Send an
        `Idempotency-Key`, so that a retry does not schedule the message again.

        In a job queue, each key has its own names, so the new job replaces the one with its key. Without a key, the request is
        `invalid_argument` if several keys use the name.
      parameters:
        - $ref: "#/components/parameters/IdempotencyKey"
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/MessageIn" }
      responses:
        "200":
          description: The message is stored.
          headers:
            X-Request-Id: { $ref: "#/components/headers/RequestId" }
            Idempotent-Replayed: { $ref: "#/components/headers/Replayed" }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ReplaceResult" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    delete:
      operationId: cancelNamed
      tags: [delayed]
      summary: Cancel the delayed message that has a name.
      description: |
        Success means that the message is never delivered, and that the name is free. Fails with `delayed_not_found` or
        `already_promoted` if no message of that name is waiting. Send an `Idempotency-Key`, so that a retry gets the result of the
        first attempt, and does not remove a newer message.
      parameters:
        - $ref: "#/components/parameters/NameKey"
        - $ref: "#/components/parameters/NameKeyBase64"
        - $ref: "#/components/parameters/IdempotencyKey"
      responses:
        "204":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/schedules:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    get:
      operationId: listSchedules
      tags: [schedules]
      summary: List schedules by name, at most 100 per page.
      parameters:
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ScheduleList" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/schedules/{schedule}:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SchedulePath"
    put:
      operationId: setSchedule
      tags: [schedules]
      summary: Create or replace a schedule.
      description: |
        docs/reference/messages.md describes the cron syntax and the effects of daylight saving time. After an outage,
        only the latest missed occurrence is appended. If cron, zone and interval are unchanged, so is the next
        occurrence.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/ScheduleConfig" }
      responses:
        "201":
          description: The schedule was created.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Schedule" }
        "200":
          description: It existed, and now has this configuration.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Schedule" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    get:
      operationId: getSchedule
      tags: [schedules]
      summary: Get a schedule with its last and next occurrence.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Schedule" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    delete:
      operationId: deleteSchedule
      tags: [schedules]
      summary: Delete a schedule, but not the messages that it produced.
      responses:
        "204":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    get:
      operationId: listSubscriptions
      tags: [consume]
      summary: List subscriptions by name.
      parameters:
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/SubscriptionList" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions/{subscription}:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SubscriptionPath"
    put:
      operationId: createSubscription
      tags: [consume]
      summary: Create a subscription.
      description: |
        Idempotent. An existing subscription is not changed, and the request fails with `subscription_exists` only if
        it differs in a setting that the request names. An omitted `ordering` or `filter` counts as named, with its default.
      requestBody:
        content:
          application/json:
            schema: { $ref: "#/components/schemas/SubscriptionConfig" }
      responses:
        "201":
          description: The subscription was created.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" }, ETag: { $ref: "#/components/headers/ConfigTag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/SubscriptionStatus" }
        "200":
          description: It already exists, and has the settings that the request names.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" }, ETag: { $ref: "#/components/headers/ConfigTag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/SubscriptionStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    get:
      operationId: getSubscription
      tags: [consume]
      summary: Get the configuration and status of a subscription.
      description: >-
        Counting a backlog can take hundreds of store reads. A worker that needs only the settings should send
        `Accept: application/vnd.spillway.settings+json`, which omits `status`.
      responses:
        "200":
          description: Success.
          headers:
            X-Request-Id: { $ref: "#/components/headers/RequestId" }
            ETag: { $ref: "#/components/headers/ConfigTag" }
            Spillway-Paused: { description: Present in a response without `status` if the subscription or its topic is paused., schema: { type: boolean } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/SubscriptionStatus" }
            application/vnd.spillway.settings+json:
              schema: { $ref: "#/components/schemas/SubscriptionEntry" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    patch:
      operationId: updateSubscription
      tags: [consume]
      summary: Update the configuration of a subscription.
      parameters:
        - $ref: "#/components/parameters/IfMatch"
      requestBody:
        content:
          application/json:
            schema: { $ref: "#/components/schemas/SubscriptionPatch" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" }, ETag: { $ref: "#/components/headers/ConfigTag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/SubscriptionStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    delete:
      operationId: deleteSubscription
      tags: [consume]
      summary: Delete a subscription.
      responses:
        "204":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions/{subscription}/claims:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SubscriptionPath"
    post:
      operationId: claim
      tags: [consume]
      summary: Claim messages.
      description: |
        Waits up to `wait` seconds for the first message. With `Accept: application/vnd.spillway.batch` the response is
        a stream of frames. If the server sees the caller disconnect before the response, the messages are released and the
        delivery is not counted. Lambda and some proxies hide a disconnect, so a worker that stops should read the response
        and release its messages. `DELETE .../polls/{poll}` shortens that wait.

        With `ack`, the request first acknowledges messages as `POST .../ack` does, so a worker that takes one message
        at a time needs only one request per message. The acks take effect at once, even if there is nothing to claim,
        and `acked` has the result for each receipt. If the request fails or gets no response, any of them may have been
        acknowledged. It is safe to send the same receipts again, with the next claim or to `POST .../ack`.
      parameters:
        - $ref: "#/components/parameters/ConsumerHeader"
        - name: Spillway-Free-Slots
          in: header
          description: >-
            How many messages the consumer can start at once, if it claims ahead of its handlers. Under `rate_limit_per_key`,
            the response has further messages only while releasing them would cost their keys few deliveries.
            A response with a last attempt has only messages that can start at once: at most this many, and with ordering one of each key.
          schema: { type: integer, format: int64, minimum: 0 }
        - name: Spillway-Poll-Id
          in: header
          description: A random name for this request, with which `DELETE .../polls/{poll}` can end its wait.
          schema: { $ref: "#/components/schemas/PollId" }
      requestBody:
        content:
          application/json:
            schema: { $ref: "#/components/schemas/ClaimRequest" }
      responses:
        "200":
          description: Messages, each with a receipt; the list may be empty.
          headers:
            X-Request-Id: { $ref: "#/components/headers/RequestId" }
            Spillway-End-Of-Topic: { description: The value of `end` when the response is a stream of frames., schema: { type: boolean } }
            Spillway-Paused: { description: The value of `paused` when the response is a stream of frames., schema: { type: boolean } }
            Spillway-More: { description: The value of `more` when the response is a stream of frames., schema: { type: boolean } }
            Spillway-Poll-Pause:
              description: >-
                Present if the deployment pays for the time that a claim waits. While the subscription is quiet, a consumer
                should claim without `wait`, and pause for up to this many seconds between claims.
              schema: { type: number, minimum: 0, maximum: 60 }
            Spillway-Poll-Pause-After:
              description: >-
                A consumer should ignore `Spillway-Poll-Pause`, and use long polls, for this many seconds after its start and
                after each message. Absent if the pause applies at once.
              schema: { type: number, minimum: 0, maximum: 3600 }
            Spillway-Delivery-Interval:
              description: >-
                Present if the subscription has a rate limit whose burst takes more than a second to refill: the average seconds
                between two deliveries. A released message has used up its delivery, so a consumer should claim few messages
                ahead of its handlers. If the request has `Spillway-Free-Slots`, this header describes only `rate_limit`.
              schema: { type: number, minimum: 0 }
            Spillway-Key-Interval:
              description: Like `Spillway-Delivery-Interval`, for `rate_limit_per_key`. Present only if the request has `Spillway-Free-Slots`.
              schema: { type: number, minimum: 0 }
            Spillway-Needs-Slots:
              description: >-
                `true` if a last attempt has limited the response to `Spillway-Free-Slots`. Further messages may be waiting, so claim
                again when a slot is free. Such a request does not wait, even if its response is empty.
              schema: { type: string }
            Spillway-Features:
              description: >-
                What a worker should know about the subscription, separated by commas, and absent if there is nothing. `results`: it has
                a result topic. `jobs`: it belongs to a job queue. `cancel-poll`: requests are not billed, so a worker should ask every
                second, with the `check` of an extension, whether its jobs are cancelled. Ignore other values.
              schema: { type: string }
            Spillway-Acked: { description: "The value of `acked` when the response is a stream of frames: `ok` or an error code for each receipt, separated by commas.", schema: { type: string } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ClaimAnswer" }
            application/vnd.spillway.batch:
              schema: { $ref: "#/components/schemas/Frames" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions/{subscription}/ack:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SubscriptionPath"
    post:
      operationId: ack
      tags: [consume]
      summary: Acknowledge messages.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/ReceiptsRequest" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ReceiptsAnswer" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions/{subscription}/release:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SubscriptionPath"
    post:
      operationId: release
      tags: [consume]
      summary: Release messages for redelivery.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/ReleaseRequest" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ReceiptsAnswer" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions/{subscription}/extend:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SubscriptionPath"
    post:
      operationId: extend
      tags: [consume]
      summary: Extend the visibility timeout of messages.
      description: |
        With `references`, it also renews the URLs of their bodies. With `start`, it starts the jobs of an asynchronous trigger, each at most once for its claim.
        With `message`, it returns the message of a receipt. In a job queue, it stores `progress`, and says which jobs are `cancelled`.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/ExtendRequest" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ReceiptsAnswer" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions/{subscription}/polls/{poll}:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SubscriptionPath"
      - { name: poll, in: path, required: true, schema: { $ref: "#/components/schemas/PollId" } }
    delete:
      operationId: endPoll
      tags: [consume]
      summary: End the wait of a claim.
      description: |
        The claim that was sent with this `Spillway-Poll-Id` responds at once, as if its `wait` were over. That response
        can still contain messages. Only the server that handles the claim can end it, and the Lambda functions do not
        have this route.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/EndPollResult" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions/{subscription}/seek:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SubscriptionPath"
    post:
      operationId: seek
      tags: [consume]
      summary: Move a subscription to another position, to replay or skip messages.
      description: |
        Live claims and their receipts stay valid. A seek that would pass unfinished messages fails with `unfinished_messages`, unless it goes to `latest` or has `skip_unfinished`.
        It fails with `jobs_running` if the subscription tracks keys, and a segment has more than about 2,000 live claims.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/SeekRequest" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/SubscriptionStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions/{subscription}/messages/{id}:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SubscriptionPath"
      - $ref: "#/components/parameters/JobIdPath"
    get:
      operationId: getMessageStatus
      tags: [diagnosis]
      summary: Get the state of one message in a subscription.
      description: |
        Fails with `message_not_found` if the message's segment has not reached its offset. With `result_lookup`, the status is that of
        `getResult`: it follows a delay and a redrive, so that `id` is the new ID, and fails for an ID of which nothing is known. Without it, a delayed
        ID fails once its message is no longer delayed.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/MessageStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions/{subscription}/pending:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SubscriptionPath"
    get:
      operationId: listPending
      tags: [diagnosis]
      summary: List the messages that are in flight or waiting for a retry.
      description: |
        The list has no bodies; read a body with `getMessage`. A page may be empty although it has a `next_cursor`.
      parameters:
        - { name: state, in: query, description: Only messages in this state., schema: { type: string, enum: [in_flight, waiting] } }
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/PendingList" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    post:
      operationId: changePending
      tags: [diagnosis]
      summary: Release, retry, skip or dead-letter messages that are in flight or waiting for a retry.
      description: |
        `release` and `retry` need the `operate` right, and the other actions `admin`. A request with `all` handles a bounded number of messages; repeat it with `cursor`
        while the response has a `next_cursor`. The request is not idempotent: a repetition also applies to messages that
        were claimed again in the meantime.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/PendingRequest" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/PendingResult" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/pause:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: pauseTopic
      tags: [topics]
      summary: Stop deliveries to all subscriptions of a topic.
      description: |
        Idempotent. Claims wait, then return `paused` and no messages. Producing, acknowledging and log reading
        continue.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TopicStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/resume:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: resumeTopic
      tags: [topics]
      summary: Resume a paused topic.
      description: |
        Idempotent. Subscriptions that were paused individually stay paused.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TopicStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/purge:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: purgeTopic
      tags: [topics]
      summary: Drop all messages of a topic, stored and delayed.
      description: |
        Messages produced during the request may also be dropped. Link names are rejected. Repeating the request also
        drops messages produced in between.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/PurgeAnswer" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions/{subscription}/pause:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SubscriptionPath"
    post:
      operationId: pauseSubscription
      tags: [consume]
      summary: Stop deliveries to a subscription.
      description: |
        Idempotent. Claims wait, then return `paused` and no messages. Producing, acknowledging and log reading
        continue.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/SubscriptionStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions/{subscription}/resume:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SubscriptionPath"
    post:
      operationId: resumeSubscription
      tags: [consume]
      summary: Resume a paused subscription.
      description: |
        Idempotent. It does not resume a paused topic.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/SubscriptionStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions/{subscription}/dismiss:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SubscriptionPath"
    post:
      operationId: dismissProblem
      tags: [consume]
      summary: Dismiss the problem `dropped` or `dead_letters`, or `cursor_ahead` after its repair.
      description: |
        The problem returns when further messages are dropped or become dead letters. No message changes, and neither does
        `dropped_unread`. If there is nothing to dismiss, the request succeeds with `dismissed: false`.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/DismissRequest" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/SubscriptionStatus" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions/{subscription}/purge:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SubscriptionPath"
    post:
      operationId: purgeSubscription
      tags: [consume]
      summary: Skip all messages that a subscription has not finished.
      description: |
        Messages in flight keep their claims. The topic keeps its messages, and delayed ones are delivered when they are
        due. Repeating the request also skips messages produced in between.

        For the subscription `sqs`, this is SQS's PurgeQueue. If CreateQueue has created the topic and it has no other subscription,
        its stored and delayed messages are deleted.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/PurgeAnswer" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions/{subscription}/trigger:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SubscriptionPath"
    put:
      operationId: setTrigger
      tags: [triggers]
      summary: Create or replace the trigger of a subscription.
      description: |
        A function is checked with a dry run. If the server may not invoke it, the request fails with
        `invalid_argument`, and the error message contains the command that grants the permission.
        Replacing an asynchronous trigger without a `mode` fails with `invalid_argument` too.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/TriggerConfig" }
      responses:
        "201":
          description: The trigger was created.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Trigger" }
        "200":
          description: It existed, and now has this configuration.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Trigger" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    get:
      operationId: getTrigger
      tags: [triggers]
      summary: Get the configuration and health of a trigger.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Trigger" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    delete:
      operationId: deleteTrigger
      tags: [triggers]
      summary: Remove a trigger, but not its subscription.
      responses:
        "204":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/triggers:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    get:
      operationId: listTriggers
      tags: [triggers]
      summary: List the triggers of a topic by subscription.
      parameters:
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TriggerList" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/dry-run:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: dryRunTopic
      tags: [topics]
      summary: Count the messages that a purge, truncation or update would drop.
      description: |
        Changes nothing. An invalid change gets the error that the real request would get.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/TopicChange" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TopicEffect" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/subscriptions/{subscription}/dry-run:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/SubscriptionPath"
    post:
      operationId: dryRunSubscription
      tags: [consume]
      summary: Count the messages that a purge or seek would skip.
      description: |
        Changes nothing. A seek gets the error that the real one would get, such as `jobs_running`, except for `unfinished_messages`.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/SubscriptionChange" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/SubscriptionEffect" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/dead-letters/dry-run:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: dryRunRedrive
      tags: [consume]
      summary: Count the messages that a redrive would move, discard or skip.
      description: |
        Changes nothing. Each request examines about 10,000 messages, or as many as it can in 5 seconds. Repeat it with
        `next_cursor`, and with the response's `up_to` added to the body, and add up the counts. A redrive with that `up_to`
        takes no dead letter that has arrived since the first request.
      parameters:
        - $ref: "#/components/parameters/Cursor"
      requestBody:
        content:
          application/json:
            schema: { $ref: "#/components/schemas/RedriveRequest" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/RedriveEffect" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/dependents:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    get:
      operationId: listDependents
      tags: [topics]
      summary: List what belongs to a topic or refers to it.
      description: |
        Searches all topics that the token may see, with one store call for each. For a name that leads to no topic, it
        lists the subscriptions that still forward to that name.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/DependentList" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/dead-letter-sources:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    get:
      operationId: listDeadLetterSources
      tags: [topics]
      summary: List the subscriptions that use a topic as their dead-letter topic.
      description: |
        Each request searches the next `limit` topics that the token may see, with one store call for each. A page may
        therefore be empty although it has a `next_cursor`.
      parameters:
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/DeadLetterSourceList" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/dead-letters:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    get:
      operationId: listDeadLetters
      tags: [diagnosis]
      summary: List the dead letters that have not been redriven or consumed.
      description: |
        The topic in the path is the dead-letter topic. The list starts at the position of one of its subscriptions. A
        request examines up to `budget` messages, so a page may be empty although it has a `next_cursor`.
      parameters:
        - $ref: "#/components/parameters/DeadLetterSubscription"
        - $ref: "#/components/parameters/SourceTopic"
        - $ref: "#/components/parameters/SourceSubscription"
        - $ref: "#/components/parameters/DeadLetterExactReason"
        - $ref: "#/components/parameters/DeadLetterPattern"
        - $ref: "#/components/parameters/DeadLetterSearch"
        - $ref: "#/components/parameters/Budget"
        - $ref: "#/components/parameters/BodyBytes"
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/DeadLetterList" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/dead-letters/reasons:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    get:
      operationId: listDeadLetterReasons
      tags: [diagnosis]
      summary: Count the dead letters by reason.
      description: |
        Groups the messages that `listDeadLetters` would return. A request examines up to `budget` messages. If the
        response has a `next_cursor`, repeat the request with it and add up the counts.
      parameters:
        - $ref: "#/components/parameters/DeadLetterSubscription"
        - $ref: "#/components/parameters/SourceTopic"
        - $ref: "#/components/parameters/SourceSubscription"
        - $ref: "#/components/parameters/DeadLetterExactReason"
        - $ref: "#/components/parameters/DeadLetterPattern"
        - $ref: "#/components/parameters/DeadLetterSearch"
        - { name: by_pattern, in: query, description: "Group reasons by pattern: numbers and IDs become `*`, and quoted values, paths, URLs and addresses become `<value1>`, `<value2>` and so on.", schema: { type: boolean } }
        - $ref: "#/components/parameters/Budget"
        - $ref: "#/components/parameters/Cursor"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/DeadLetterReasons" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/follow:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: follow
      tags: [read]
      summary: Find the segments to read, without a group.
      description: |
        Nothing is stored. Call it with `start`, then read the records of the returned segments. When segments end, call
        it again with the last `cursor` and those segments as `finished`. A segment is returned only after its
        predecessors are finished. After a failover, the response lacks the segments that were lost, and may have finished
        ones again.

        A cursor does not expire. To resume reading after a restart, store it with your offset and `history` in each
        returned segment. A `start` that is a message ID fails with `invalid_argument` unless the message's segment has all slots.
      requestBody:
        content:
          application/json:
            schema: { $ref: "#/components/schemas/FollowRequest" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/FollowAnswer" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/poll:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    post:
      operationId: pollSegments
      tags: [read]
      summary: Wait until any of the given segments has more to read.
      description: |
        Returns the segments that have messages beyond the given offsets or are closed. The list is empty if `wait`
        elapses first. An offset without a `history` that is past the end of an open segment, as after a restore, fails with
        `invalid_argument`, except on a PostgreSQL database that may have failed over.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/PollRequest" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/PollAnswer" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/readers:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
    get:
      operationId: listReaderGroups
      tags: [read]
      summary: List reader groups by name.
      parameters:
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ReaderGroupList" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/readers/{group}:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/GroupPath"
    get:
      operationId: getReaderGroup
      tags: [read]
      summary: Get the members, checkpoints and lag of a reader group.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ReaderGroup" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    patch:
      operationId: updateReaderGroup
      tags: [read]
      summary: Change the settings of a reader group.
      requestBody:
        content:
          application/json:
            schema: { $ref: "#/components/schemas/ReaderGroupPatch" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ReaderGroup" }
        default: { $ref: "#/components/responses/ErrorResponse" }
    delete:
      operationId: deleteReaderGroup
      tags: [read]
      summary: Delete a reader group with its checkpoints and members.
      responses:
        "204":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/readers/{group}/dismissal:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/GroupPath"
    put:
      operationId: dismissGroupProblem
      tags: [read]
      summary: Dismiss the problem `group_dropped`.
      description: |
        The problem returns when the group loses further messages. No checkpoint changes, and neither does `dropped_unread`.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/GroupDismissRequest" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ReaderGroup" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/readers/{group}/join:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/GroupPath"
    post:
      operationId: joinReaderGroup
      tags: [read]
      summary: Join a reader group, creating it if necessary.
      description: |
        After joining, send four heartbeats per lease period. Stop reading whenever the last successful request began
        more than three quarters of a lease period ago.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/JoinRequest" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Assignment" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/readers/{group}/heartbeat:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/GroupPath"
    post:
      operationId: heartbeat
      tags: [read]
      summary: Renew leases, release segments and acquire free ones.
      description: |
        Release each segment that you have finished, and any in excess of `share`. Repeat the release for as long as the
        response still lists its lease. Positions sent under expired leases are ignored. After `fenced` or
        `topic_replaced`, discard all offsets and join under a new name.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/HeartbeatRequest" }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Assignment" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/readers/{group}/checkpoint:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/GroupPath"
    post:
      operationId: checkpoint
      tags: [read]
      summary: Store positions and renew leases.
      description: |
        Fails with `fenced`, and stores nothing, if the member was removed or one of the leases has ended. A checkpoint
        never moves back. One with a `history` from before a failover is stored only up to the first lost message. One
        that is past the end of its segment is `invalid_argument`, or `fenced` if it has no `history` and the database may
        have failed over.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/CheckpointRequest" }
      responses:
        "204":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/topics/{topic}/readers/{group}/leave:
    parameters:
      - $ref: "#/components/parameters/TopicPath"
      - $ref: "#/components/parameters/GroupPath"
    post:
      operationId: leaveReaderGroup
      tags: [read]
      summary: Store a member's final positions and release its segments.
      description: |
        Does nothing if the member has already left or was removed.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/CheckpointRequest" }
      responses:
        "204":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/overview:
    get:
      operationId: getOverview
      tags: [diagnosis]
      summary: List all subscriptions with their counts and problems, worst first.
      description: |
        The rows come from a cache, so that the cost of a request does not grow with the number of topics. Each request
        for the first page refreshes a part of the cache. Every row has its age, and `totals.unchecked` counts the topics
        that have no rows yet. A token with prefixes sees only its own topics.
      parameters:
        - { name: search, in: query, description: Only rows whose topic or subscription name contains this text., schema: { type: string }, example: bill }
        - { name: topic, in: query, description: Only the rows of this topic. Link names are not resolved., schema: { $ref: "#/components/schemas/Name" } }
        - name: filter
          in: query
          description: Only rows with problems, or only rows with errors. A failed check counts as an error. The totals ignore this filter.
          schema: { type: string, enum: [problems, errors] }
        - name: sort
          in: query
          description: |
            The order of the rows: worst first, by name, or by a field with the largest value first. Rows without the field
            come last. A row whose value changes between two pages may be in both or in neither.
          schema:
            type: string
            default: harm
            enum: [harm, name, ready, in_flight, delayed, topic_delayed, dead_letters, oldest_age, produce_rate, finish_rate]
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Overview" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/servers:
    get:
      operationId: listServers
      tags: [operations]
      summary: List the servers and the segments that they own.
      description: |
        The list is the view of the responding server. Embedded servers and Lambda functions do not register, and
        respond with an empty list. A token with prefixes sees only the segments of its own topics.

        `setup` and `topic_check` have the facts from which `spillway doctor` checks the production checklist.
      parameters:
        - name: check_topics
          in: query
          description: Also return `topic_check`. The server reads every topic that the caller may see, for up to 15 seconds.
          schema: { type: boolean, default: false }
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ServerList" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/identity:
    get:
      operationId: getIdentity
      tags: [operations]
      summary: Get the caller's own rights.
      description: |
        Every valid token may make this request.
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Identity" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /healthz:
    get:
      operationId: health
      tags: [operations]
      summary: Liveness check.
      security: []
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Health" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /readyz:
    get:
      operationId: ready
      tags: [operations]
      summary: Readiness check.
      security: []
      responses:
        "200":
          description: Success.
          headers: { X-Request-Id: { $ref: "#/components/headers/RequestId" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Health" }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /metrics:
    get:
      operationId: metrics
      tags: [operations]
      summary: Metrics in the Prometheus text format. Not available on AWS Lambda.
      responses:
        "200":
          description: Metrics.
          content: { text/plain: { schema: { type: string } } }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /fsck:
    post:
      operationId: fsck
      tags: [operations]
      summary: Check the server's data folder and stream the findings, as `spillway fsck` does. Local storage only.
      parameters:
        - { name: bodies, in: query, description: Also read every body., schema: { type: boolean, default: false } }
        - { name: folder, in: query, description: Proceed only if this is the server's data folder., schema: { type: string } }
        - { name: repair, in: query, description: Repair what can be repaired and discard damaged records., schema: { type: boolean, default: false } }
      responses:
        "200":
          description: JSON lines. The last line has a summary or an error.
          content: { application/x-ndjson: { schema: { type: string } } }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /backup:
    post:
      operationId: backup
      tags: [operations]
      summary: Stream a backup of the server's data folder or PostgreSQL database, as `spillway backup` does. One at a time on each server, and not on AWS.
      parameters:
        - { name: folder, in: query, description: Proceed only if this is the server's data folder., schema: { type: string } }
      responses:
        "200":
          description: A tar archive with all messages and the key that signs URLs. If the backup fails, the connection is aborted.
          content: { application/x-tar: { schema: { type: string, format: binary } } }
        default: { $ref: "#/components/responses/ErrorResponse" }
  /v1/openapi.yaml:
    get:
      operationId: openapi
      tags: [operations]
      summary: This document.
      responses:
        "200":
          description: This document.
          content: { application/yaml: { schema: { type: string } } }
        default: { $ref: "#/components/responses/ErrorResponse" }

components:
  securitySchemes:
    bearer: { type: http, scheme: bearer, description: "Required if the server has a token, except for /healthz, /readyz and presigned object URLs. A token without the right for a request or its topic gets `forbidden`. A token with prefixes sees the names of other topics as `_hidden`. The `read` right permits the requests that change nothing. The `monitor` right permits those that show counts, settings and problems, and hides the content of messages. The `operate` right adds pausing, resuming, redriving, and releasing or retrying pending messages. A redrive also needs `admin` for `discard`, `consume` and `send` for `to`, and `read` or `consume` to select by content. A token can have different rights on different topics." }
    basic: { type: http, scheme: basic, description: "Only for `produceRaw`, and not from browsers. The password is a token, and the user name is ignored. Without a password, the user name is the token." }
  headers:
    RequestId: { description: Identifies the request in the server log., schema: { type: string, minLength: 1, maxLength: 128 } }
    ConfigTag: { description: Identifies the version of the configuration. It does not cover the counts in the same response., schema: { type: string } }
    Linger:
      description: >-
        How many seconds a producer should let a batch wait for more messages, because the deployment pays for each request.
        Absent if the server has no such preference.
      schema: { type: number, minimum: 0, maximum: 1 }
    Replayed: { description: "`true` if this repeats the response to an earlier request with the same Idempotency-Key.", schema: { type: string } }
  parameters:
    TopicPath: { name: topic, in: path, required: true, schema: { $ref: "#/components/schemas/Name" } }
    SubscriptionPath: { name: subscription, in: path, required: true, schema: { $ref: "#/components/schemas/Name" } }
    LinkPath: { name: link, in: path, required: true, schema: { $ref: "#/components/schemas/Name" } }
    GroupPath: { name: group, in: path, required: true, schema: { $ref: "#/components/schemas/Name" } }
    SchedulePath: { name: schedule, in: path, required: true, schema: { $ref: "#/components/schemas/Name" } }
    SegmentPath: { name: segment, in: path, required: true, schema: { $ref: "#/components/schemas/Id" } }
    DelayedIdPath: { name: id, in: path, required: true, schema: { $ref: "#/components/schemas/DelayedId" } }
    JobIdPath: { name: id, in: path, required: true, description: "The message ID or delayed ID that the job's send returned.", schema: { type: string, examples: [6e28wxk4rbtbah1z-0] } }
    RedriveIdPath: { name: id, in: path, required: true, schema: { $ref: "#/components/schemas/Id" } }
    Prefix: { name: prefix, in: query, description: Only names with this prefix., schema: { type: string, maxLength: 200 } }
    Limit: { name: limit, in: query, description: Maximum number of entries to return., schema: { type: integer, minimum: 1, maximum: 1000, default: 100 } }
    Cursor: { name: cursor, in: query, description: The next_cursor of the previous page; empty for the first one., schema: { type: string } }
    Wait: { name: wait, in: query, description: "How long to wait for the first record, in seconds.", schema: { type: number, format: double, minimum: 0, maximum: 20, default: 0 } }
    LookupWait: { name: wait, in: query, description: "How long to wait while the job is pending, in seconds.", schema: { type: number, format: double, minimum: 0, maximum: 20, default: 0 } }
    JobIds: { name: ids, in: query, required: true, description: "The IDs that the jobs' sends returned, separated by commas; at most 200.", schema: { type: string, minLength: 1, examples: ["6e28wxk4rbtbah1z-0,6e28wxk4rbtbah1z-1"] } }
    JobsWaited: { name: waited, in: query, description: "How long the client has waited for the most recent of the jobs, in seconds. With it, the server may respond before `wait` is over, and ask for a pause.", schema: { type: number, format: double, minimum: 0 } }
    State: { name: state, in: query, description: Only segments in this state., schema: { type: string, enum: [open, sealed] } }
    TopicQuery: { name: topic, in: query, description: Only events of this topic., schema: { $ref: "#/components/schemas/Name" } }
    TopicIdQuery: { name: topic_id, in: query, description: The ID of the topic that the offset belongs to. The request fails with `topic_replaced` if the name now refers to another topic., schema: { $ref: "#/components/schemas/Id" } }
    SegmentQuery: { name: segment, in: query, description: Only messages of this segment., schema: { $ref: "#/components/schemas/Id" } }
    OffsetQuery: { name: offset, in: query, description: Offset to start from., schema: { $ref: "#/components/schemas/Offset" } }
    FromQuery: { name: from, in: query, description: Only messages that became visible at this time or later., schema: { $ref: "#/components/schemas/Time" } }
    IncludeDelayed: { name: include_delayed, in: query, description: Include delayed messages. Cannot be combined with segment., schema: { type: boolean, default: false } }
    History:
      name: history
      in: query
      description: The `history` that came with the offset, if any.
      schema: { type: string }
    IncludeRedriven: { name: include_redriven, in: query, description: Include messages that were redriven to a single subscription., schema: { type: boolean, default: false } }
    Budget: { name: budget, in: query, description: Maximum number of messages that a search examines in one request., schema: { type: integer, minimum: 1, maximum: 100000, default: 10000 } }
    Download:
      name: download
      in: query
      description: |
        Return a `reference` instead of the body, whose URL serves exactly the body as an attachment, and needs no token or header.
        Unless the body is an upload of its own, the server copies it first. If that takes more than 5 seconds, the error is
        `unavailable`, and the copy continues. The parameter cannot be combined with `body_bytes`.
      schema: { type: boolean }
    NameKey:
      name: key
      in: query
      description: |
        The job's key in a job queue, where each key has its own names. Without it, the request is `invalid_argument` if several keys
        use the name. Other topics refuse it.
      schema: { type: string, minLength: 1 }
    NameKeyBase64:
      name: key_base64
      in: query
      description: Used instead of `key` if the bytes are not UTF-8.
      schema: { type: string, minLength: 1 }
    BodyBytes:
      name: body_bytes
      in: query
      description: |
        Return every body inline, also one that is stored by reference, and truncate it to this many bytes. A message
        whose body is longer has `truncated` and `size`. A text body is not cut inside a character, so it may be up to three
        bytes shorter. The parameter cannot be used with a stream of frames.
      schema: { type: integer, minimum: 0, maximum: 1048576 }
      example: 4096
    DeadLetterExactReason: { name: reason, in: query, description: Only dead letters with this reason., schema: { type: string }, example: max_deliveries }
    DeadLetterPattern: { name: pattern, in: query, description: "The pattern of the reason, exactly as `by_pattern` reports it.", schema: { type: string, maxLength: 256 }, example: "Timeout: order *" }
    DeadLetterSearch: { name: search, in: query, description: "A message's whole ID, source ID, job ID or SQS MessageId, or a part of its reason, its stack trace, its key or the first MiB of its body, ignoring case.", schema: { type: string, maxLength: 256 }, example: timeout }
    DeadLetterSubscription: { name: subscription, in: query, description: "The subscription of the dead-letter topic whose position is used, if the topic has several.", schema: { $ref: "#/components/schemas/Name" } }
    SourceTopic: { name: source_topic, in: query, description: Only dead letters that come from this topic., schema: { $ref: "#/components/schemas/Name" } }
    SourceSubscription: { name: source_subscription, in: query, description: Only dead letters that come from a subscription with this name., schema: { $ref: "#/components/schemas/Name" } }
    IfEmpty: { name: if_empty, in: query, description: Fail with `topic_not_empty` if the topic has stored or delayed messages. Messages produced during the request may be missed., schema: { type: boolean, default: false } }
    IfMatch: { name: If-Match, in: header, description: The ETag of the configuration to change. The request fails with `precondition_failed` if the configuration has changed since., schema: { type: string } }
    IdempotencyKey:
      name: Idempotency-Key
      in: header
      description: |
        Repeating a request with the same key and body within 10 minutes returns the first response. A different body
        fails with `idempotency_mismatch`. Cannot be combined with a producer.
      schema: { type: string, minLength: 1, maxLength: 255 }
    ConsumerHeader:
      name: Spillway-Consumer
      in: header
      description: |
        The consumer's name in the subscription's status. The default is the token's name and the client's address.
        Send the same header with acks, releases and extensions, for example as a default header of your client.
      schema: { type: string, pattern: "^[!-~]{1,128}$" }
    FenceHeader: { name: Spillway-Fence, in: header, description: "The `fence` field for an encoded batch, percent-encoded.", schema: { type: string } }
    Copies: { name: copies, in: query, description: "The messages are copies of existing ones, as in an import. They keep their `dedup_id` in a topic without a `dedup_window`.", schema: { type: boolean } }
    ExpectedOffsetQuery: { name: expected_offset, in: query, description: "The `expected_offset` field for an encoded batch: a comma-separated list of `<segment id>-<offset>`.", schema: { type: string } }
    ProducerId: { name: Spillway-Producer-Id, in: header, description: The `producer.id` field for an encoded batch., schema: { type: string, minLength: 1, maxLength: 128 } }
    ProducerSequence: { name: Spillway-Producer-Sequence, in: header, description: The `producer.sequence` field for an encoded batch., schema: { type: integer, format: int64, minimum: 1, maximum: 9007199254740991 } }
  responses:
    ErrorResponse:
      description: An error.
      headers:
        X-Request-Id: { $ref: "#/components/headers/RequestId" }
        Retry-After: { description: "Seconds to wait before retrying; with 429 and 503.", schema: { type: integer, format: int64, minimum: 1 } }
        Allow: { description: "The methods that the path supports; with 405.", schema: { type: string } }
      content:
        application/json:
          schema: { $ref: "#/components/schemas/ErrorAnswer" }
  schemas:
    Name: { type: string, minLength: 1, maxLength: 200, pattern: "^[A-Za-z0-9_-]+([.][A-Za-z0-9_-]+)*$" }
    Id: { type: string, pattern: "^[0-9a-hjkmnp-tv-z]{16}$" }
    MessageId: { type: string, description: "<segment id>-<offset>", pattern: "^[0-9a-hjkmnp-tv-z]{16}-[0-9]+$" }
    DelayedId: { type: string, description: "<visible ms>-<entry id>-<index>", pattern: "^[0-9]+-[0-9a-hjkmnp-tv-z]{16}-[0-9]+$" }
    Offset: { type: integer, format: int64, minimum: 0, maximum: 9007199254740991 }
    Time: { type: string, format: date-time }
    Checksum: { type: string, pattern: "^crc32c:[0-9a-f]{8}$" }
    Headers:
      type: object
      description: "Names of 1 to 256 bytes; names and values together at most 16384 bytes."
      maxProperties: 64
      additionalProperties: { type: string }
    HeaderValues: { type: object, additionalProperties: { type: string }, description: Headers by name. }
    Key: { type: string, description: The partition key; at most 1024 bytes. }
    KeyBase64: { type: string, contentEncoding: base64, description: "Used instead of key if the bytes are not UTF-8." }
    BodyBase64: { type: string, contentEncoding: base64, description: "Used instead of body if the bytes are not UTF-8." }
    Delay: { type: [number, "null"], format: double, minimum: 0, maximum: 31622400, description: "Seconds from commit to visibility, up to the topic's max_delay. It is rejected if the topic's default_ttl would end first. A topic whose `delays` are `ignored` ignores it, with the warning `delay_ignored`." }
    DeliverAt:
      type: [string, "null"]
      format: date-time
      description: |
        When the message becomes visible, with a time zone, at most the topic's max_delay ahead. It excludes `delay`, and a time in the past
        means now. A future time is rejected if the topic ignores delays, or if the message would expire first. So is a Unix time
        in seconds of the years 2000 to 2049 that was taken for milliseconds, which gives 11 to 30 January 1970.
    Ttl: { type: [number, "null"], format: double, minimum: 0.001, maximum: 316224000, description: "Seconds from commit to expiry; defaults to the topic's default_ttl." }
    DedupId: { type: string, maxLength: 128, description: "In a send, it is rejected unless the topic has a dedup_window." }
    Batch: { type: string, format: binary, description: "An encoded batch; see docs/internals/formats.md." }
    Frames:
      type: string
      format: binary
      description: |
        A sequence of frames. A frame is: length of its header (u32), header, length of its payload (u64), payload;
        numbers are little-endian. The header is: version u8 (1), kind u8 (1 batch, 2 payload), flags u16 (1 by
        reference, 2 claimed, 4 has a CRC, 8 one expiry, 16 last attempt, 32 run alone),
        segment id (16 characters), offset u64, count u32, first
        record u32, claim id (12 bytes), attempt u32; claim expiry, commit time, visible time (0: at once), expiry and
        default ttl (i64, milliseconds); slot u16, CRC32C of a payload u32; key and headers (as in a batch), each
        prefixed with its length (uvarint); by reference also URL and its headers, each prefixed with its length, then
        URL expiry, position and length of the bytes in the object (i64). The payload is an encoded batch or a body; by
        reference the header and index of the batch, or nothing. A frame's headers override those of each record. A
        record expires at its commit time plus its ttl or the default; with "one expiry" at the frame's.

    ErrorAnswer:
      type: object
      examples:
        - {error: {code: topic_not_found, message: the topic does not exist, retryable: false}}
      required: [error]
      properties:
        error: { $ref: "#/components/schemas/Error" }
    ErrorDetails:
      type: object
      properties:
        field: { type: string, description: "The invalid field, parameter or header; `request` for the request as a whole." }
        limit: { type: [number, string], description: The limit that was exceeded. }
        retry_after: { type: number, format: double, description: Seconds to wait before retrying. }
        current: { $ref: "#/components/schemas/Current" }
    Current:
      type: object
      description: The current state that made a conditional request fail.
      properties:
        epoch: { type: integer, format: int64, description: "With `fenced`: the epoch of the topic's fence; absent if it never had one." }
        offsets: { type: object, additionalProperties: { $ref: "#/components/schemas/Offset" }, description: "With `offset_mismatch`: the next offsets of the named segments, or of their successors." }
    Error:
      type: object
      required: [code, message, retryable]
      properties:
        code: { $ref: "#/components/schemas/ErrorCode" }
        message: { type: string, description: Human-readable; may change. }
        retryable: { type: boolean, description: The same request may succeed if it is sent again. }
        details: { $ref: "#/components/schemas/ErrorDetails" }
    ErrorCode:
      type: string
      enum:
        - invalid_argument # 400: A field is invalid; details name the field and its limit.
        - object_invalid # 400: A referenced object does not have the stated size, checksum or format.
        - unauthorized # 401: Valid credentials are missing.
        - forbidden # 403: The signature of a presigned URL is wrong or has expired.
        - route_not_found # 404: No such path in the API.
        - topic_not_found # 404: The topic does not exist.
        - subscription_not_found # 404: The topic has no such subscription.
        - group_not_found # 404: The topic has no such reader group.
        - schedule_not_found # 404: The topic has no such schedule.
        - segment_not_found # 404: The topic has no such segment.
        - message_not_found # 404: The message does not exist, or has expired or been truncated.
        - link_not_found # 404: The link does not exist.
        - delayed_not_found # 404: The delayed message does not exist.
        - redrive_not_found # 404: The topic has no such redrive.
        - object_not_found # 404: The object does not exist.
        - not_found # 404: The resource does not exist.
        - method_not_allowed # 405: The path does not support the method.
        - topic_exists # 409: The topic already exists with a different configuration.
        - subscription_exists # 409: The subscription already exists with a different configuration.
        - exists # 409: The resource already exists and is not replaced.
        - topic_sealed # 409: The topic accepts no more messages.
        - topic_replaced # 409: The name now refers to a different topic than the one that the reader's offsets belong to.
        - trigger_not_found # 404: The subscription has no trigger.
        - topic_not_empty # 409: The topic has stored or delayed messages, and was not deleted.
        - redrive_running # 409: A redrive with other settings is taking messages from the subscription.
        - unfinished_messages # 409: The seek would skip unfinished messages, and lacks skip_unfinished; nothing was changed.
        - jobs_running # 409: The subscription was not moved, because its live claims could not all be kept.
        - segment_sealed # 409: The segment has been split or merged; its successors take its messages.
        - segment_bounds # 409: The topic would have fewer segments than its minimum or more than its maximum.
        - claim_lost # 409: The claim behind the receipt has ended: the message was claimed again, released or dead-lettered.
        - no_result_topic # 409: The subscription has no result_topic, so the job was not acknowledged.
        - result_unconfirmed # 409: The job has already ended, and the server cannot tell whether with this result.
        - not_job_queue # 409: The topic or subscription exists, but does not belong to a job queue.
        - job_cancelled # 409: The job was cancelled. Its claim has ended, and no result or dead letter was stored.
        - result_lookup_disabled # 409: The subscription has no result_lookup, or sends its results to another topic.
        - already_promoted # 409: The delayed message is already visible and can no longer be changed.
        - sequence_out_of_order # 409: The producer's sequence number is below the last one, and no longer remembered.
        - idempotency_in_progress # 409, retryable: A request with the same Idempotency-Key has not finished yet.
        - fenced # 409: Another owner has taken over; the write had no effect.
        - offset_mismatch # 409: A segment does not end at the expected offset, or has been split or merged; nothing was appended.
        - conflict # 409, retryable: The resource was changed by a concurrent request.
        - precondition_failed # 412: The resource was changed since the state that If-Match, if_version or up_to names.
        - too_large # 413: The input exceeds a size limit; details name the field and its limit.
        - unsupported_media_type # 415: The route does not accept this Content-Type.
        - wrong_deployment # 421: The server belongs to another deployment than the one that Spillway-Deployment names; nothing was changed.
        - idempotency_mismatch # 422: The Idempotency-Key was already used with a different body.
        - throttled # 429, retryable: Too many concurrent requests; wait for Retry-After.
        - too_many_in_flight # 429, retryable: The subscription's limit of in-flight messages is reached; ack or release some first.
        - canceled # 499, retryable: The caller disconnected before the request completed.
        - internal # 500: Internal server error; the server log has the request id.
        - corrupt # 500: Stored data is missing or damaged.
        - unavailable # 503, retryable: A store did not respond in time; nothing was changed.
        - result_topic_unavailable # 503, retryable: The result topic accepts no messages now; keep the claim, and repeat the ack.
        - outcome_unknown # 503, retryable: A store did not confirm the write, which may have taken effect; a retry with the same producer sequence or Idempotency-Key is safe.
        - storage_full # 507, retryable: The storage is full; nothing was changed.

    Scaling:
      type: [object, "null"]
      description: How the number of segments follows the load; see docs/guides/scaling.md.
      additionalProperties: false
      properties:
        min_segments: { type: [integer, "null"], minimum: 1, maximum: 5000, description: "Minimum number of open segments, and the number that a new topic starts with." }
        max_segments: { type: [integer, "null"], minimum: 0, maximum: 5000, description: "Maximum number of open segments, at least min_segments; 0 means the default of 256. Set it to min_segments for a fixed number." }
        target_messages_per_second: { type: [integer, "null"], format: int64, minimum: 0, maximum: 1099511627776, description: "Target load of one segment; 0 means the default of the deployment." }
        target_bytes_per_second: { type: [integer, "null"], format: int64, minimum: 0, maximum: 1099511627776, description: "Target load of one segment in bytes of message bodies; 0 means the default of the deployment." }
    Retention:
      type: [object, "null"]
      description: |
        The topic's retention limits. 0 disables a limit, and a topic without limits keeps everything. Messages beyond a
        limit become unreadable, and their storage is freed later. A new topic without `retention` gets the server's
        default. A PUT without `retention` matches an existing topic whatever its retention is.
      additionalProperties: false
      properties:
        age: { type: [number, "null"], format: double, minimum: 0, maximum: 316224000, description: "Drop messages this many seconds after they became visible, read or not; at least 60, or 0." }
        bytes: { type: [integer, "null"], format: int64, minimum: 0, maximum: 1152921504606846976, description: "Drop the oldest messages, read or not, while the bodies exceed this many bytes; at least 1000000, or 0." }
        consumed: { type: [number, "null"], format: double, minimum: 0, maximum: 316224000, description: "Drop messages that every subscription and reader group has finished, this many seconds after they became visible; at least 60 and less than age, or 0. A topic without subscriptions keeps them." }
    RetentionSettings:
      type: object
      description: The topic's retention limits; 0 means no limit.
      required: [age, bytes, consumed]
      properties:
        age: { type: number, format: double }
        bytes: { type: integer, format: int64 }
        consumed: { type: number, format: double }
    TopicConfig:
      type: object
      examples:
        - {max_delay: 86400, scaling: {min_segments: 2}, attributes: {team: shop}}
      additionalProperties: false
      properties:
        delays: { type: [string, "null"], enum: [ignored, allowed, null], description: Whether per-message delays apply while default_delay is 0. Defaults to `allowed`. A FIFO queue shows `ignored` by default and rejects them. They always apply if default_delay is above 0. A status then omits `ignored`. }
        default_delay: { type: [number, "null"], format: double, minimum: 0, maximum: 31622400, description: "Delay of messages that set none, in seconds, up to max_delay. Defaults to 0." }
        max_delay: { type: [number, "null"], format: double, minimum: 0.001, maximum: 31622400, description: "The longest allowed delay, in seconds. Defaults to 900." }
        default_ttl: { type: [number, "null"], format: double, minimum: 0, maximum: 316224000, description: "Time to live of messages that set none, in seconds; 0, the default, means no expiry." }
        max_message_bytes: { type: [integer, "null"], format: int64, minimum: 1, maximum: 8388608, description: "The largest allowed body, in bytes. Defaults to 1048576." }
        max_backlog_bytes: { type: [integer, "null"], format: int64, minimum: 0, description: "The backlog at which sends fail with `throttled`, whose details name this field; 0 means no limit. If it is omitted, the server's default applies." }
        partition_key: { type: [string, "null"], description: "$.path into a JSON body, header:name, or empty." }
        scaling: { $ref: "#/components/schemas/Scaling" }
        attributes: { type: [object, "null"], maxProperties: 64, additionalProperties: { type: string }, description: Custom attributes (labels); at most 16384 bytes in total. }
        retention: { $ref: "#/components/schemas/Retention" }
        files: { type: [string, "null"], enum: [none, parquet, null], description: "`parquet` also writes the history as Parquet files, by day." }
        compaction: { type: [string, "null"], enum: [none, latest_per_key, null], description: "`latest_per_key` keeps only the newest message of each key, once every subscription has finished the older ones." }
        tombstone_grace: { type: [number, "null"], format: double, minimum: 0, maximum: 316224000, description: "With `latest_per_key`, how many seconds a tombstone (a message with a key and an empty body) stays readable. Defaults to 86400." }
        compact_unread: { type: [boolean, "null"], description: "With `latest_per_key`: also drop older messages that a subscription has not finished." }
        dedup_window: { type: [number, "null"], minimum: 0, maximum: 604800, description: Seconds during which later messages with the same dedup_id are treated as duplicates; 0 disables deduplication. }
    TopicPatch:
      type: object
      examples:
        - {default_ttl: 86400, attributes: {team: null, owner: billing}}
      additionalProperties: false
      properties:
        if_modified_at: { type: [string, "null"], format: date-time, description: "The modified_at that you last read. If it has changed, the request fails with `conflict` and names this field in its details. Read the topic again before retrying." }
        delays: { type: [string, "null"], enum: [ignored, allowed, null], description: Whether per-message delays apply while default_delay is 0. Defaults to `allowed`. A FIFO queue shows `ignored` by default and rejects them. They always apply if default_delay is above 0. A status then omits `ignored`. }
        default_delay: { type: [number, "null"], format: double, minimum: 0, maximum: 31622400, description: "Delay of messages that set none, in seconds, up to max_delay." }
        max_delay: { type: [number, "null"], format: double, minimum: 0.001, maximum: 31622400 }
        default_ttl: { type: [number, "null"], format: double, minimum: 0, maximum: 316224000, description: "Time to live of messages that set none, in seconds; 0 means no expiry." }
        max_message_bytes: { type: [integer, "null"], format: int64, minimum: 1, maximum: 8388608 }
        max_backlog_bytes: { type: [integer, "null"], format: int64, minimum: 0, description: 0 removes the limit. }
        partition_key: { type: [string, "null"], description: "$.path into a JSON body, header:name, or empty." }
        scaling: { $ref: "#/components/schemas/Scaling" }
        retention: { $ref: "#/components/schemas/Retention" }
        files: { type: [string, "null"], enum: [none, parquet, null], description: "`parquet` also writes the history as Parquet files, by day." }
        compaction: { type: [string, "null"], enum: [none, latest_per_key, null], description: "`latest_per_key` keeps only the newest message of each key, once every subscription has finished the older ones." }
        tombstone_grace: { type: [number, "null"], format: double, minimum: 0, maximum: 316224000, description: "With `latest_per_key`, how many seconds a tombstone (a message with a key and an empty body) stays readable. Defaults to 86400." }
        compact_unread: { type: [boolean, "null"], description: "With `latest_per_key`: also drop older messages that a subscription has not finished." }
        dedup_window: { type: [number, "null"], minimum: 0, maximum: 604800, description: Seconds during which later messages with the same dedup_id are treated as duplicates; 0 disables deduplication. }
        attributes: { type: [object, "null"], maxProperties: 64, additionalProperties: { type: [string, "null"] }, description: "Merged into the existing attributes; null removes one." }
    ScalingSettings:
      type: object
      description: The scaling settings as configured. The effective policy is returned next to `config`.
      required: [min_segments, max_segments, target_messages_per_second, target_bytes_per_second]
      properties:
        min_segments: { type: integer, format: int64 }
        max_segments: { type: integer, format: int64 }
        target_messages_per_second: { type: integer, format: int64 }
        target_bytes_per_second: { type: integer, format: int64 }
    TopicSettings:
      type: object
      description: The configuration of a topic, with defaults filled in; the fields are those of TopicConfig.
      required: [default_delay, max_delay, default_ttl, max_message_bytes, partition_key, scaling]
      properties:
        delays: { type: string, enum: [ignored, allowed] }
        default_delay: { type: number, format: double }
        max_delay: { type: number, format: double }
        default_ttl: { type: number, format: double }
        max_message_bytes: { type: integer, format: int64 }
        max_backlog_bytes: { type: integer, format: int64, description: Absent if there is no limit. }
        partition_key: { type: string }
        scaling: { $ref: "#/components/schemas/ScalingSettings" }
        attributes: { type: object, additionalProperties: { type: string } }
        retention: { $ref: "#/components/schemas/RetentionSettings" }
        files: { type: string, enum: [none, parquet] }
        compaction: { type: string, enum: [none, latest_per_key] }
        tombstone_grace: { type: number, format: double }
        compact_unread: { type: boolean }
        dedup_window: { type: number }
    ScalingPolicy:
      type: object
      description: "The effective scaling policy: the configured values, with defaults filled in."
      required: [min_segments, max_segments, target_messages_per_second, target_bytes_per_second]
      properties:
        min_segments: { type: integer, format: int64 }
        max_segments: { type: integer, format: int64 }
        target_messages_per_second: { type: integer, format: int64 }
        target_bytes_per_second: { type: integer, format: int64 }
    SegmentCounts:
      type: object
      required: [open, sealed]
      properties:
        open: { type: integer, format: int64 }
        sealed: { type: integer, format: int64 }
        hot:
          type: integer
          format: int64
          description: "Open segments with most of their load on a single slot, which cannot be split. Only in the response to GET, if there are any."
    MessageCounts:
      type: object
      required: [stored, delayed, bytes]
      properties:
        stored: { type: integer, format: int64, description: "Messages in segments, whether consumed or not. The backlog is in the status of each subscription." }
        delayed: { type: integer, format: int64, description: Messages that are not visible yet. }
        delayed_more: { type: boolean, description: "There are more delayed messages than were counted." }
        bytes: { type: integer, format: int64, description: Total size of the bodies in segments. }
    TopicStatus:
      type: object
      examples:
        - {name: orders, id: pd5p6g9fz8fmz2td, state: open, created_at: '2026-12-21T12:00:00.000Z', modified_at: '2026-12-21T12:00:00.000Z',
          config: {delays: allowed, default_delay: 0, max_delay: 900, default_ttl: 0, max_message_bytes: 1048576, partition_key: '',
            scaling: {min_segments: 1, max_segments: 0, target_messages_per_second: 0, target_bytes_per_second: 0},
            attributes: {team: shop}}, scaling: {min_segments: 1, max_segments: 256, target_messages_per_second: 200000,
            target_bytes_per_second: 268435456}, segments: {open: 1, sealed: 0}, messages: {stored: 1, delayed: 1, bytes: 13}}
      required: [name, id, state, created_at, modified_at, config, scaling, segments, messages]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        id: { $ref: "#/components/schemas/Id" }
        state: { type: string, enum: [open, sealed, deleting] }
        sns_topic: { type: boolean, description: The SNS API has created the topic. }
        job_queue: { $ref: "#/components/schemas/JobQueuePart" }
        notices: { type: array, items: { $ref: "#/components/schemas/Notice" }, description: "About the attributes of the SNS topic, or of the SQS queue on this topic." }
        paused: { type: boolean, description: Delivery to all subscriptions is paused. }
        created_at: { $ref: "#/components/schemas/Time" }
        modified_at: { $ref: "#/components/schemas/Time" }
        config: { $ref: "#/components/schemas/TopicSettings" }
        scaling: { $ref: "#/components/schemas/ScalingPolicy" }
        segments: { $ref: "#/components/schemas/SegmentCounts" }
        messages: { $ref: "#/components/schemas/MessageCounts" }
        backlog_bytes: { type: integer, format: int64, description: "What counts against `max_backlog_bytes`. Absent if it is 0, or if there is no limit." }
        unbounded: { type: boolean, description: "The topic grows without bound, because it has no effective retention and is not compacted." }
        dropped: { type: array, description: "What retention has dropped, by reason.", items: { $ref: "#/components/schemas/Dropped" } }
        lost: { $ref: "#/components/schemas/Lost" }
        pending_retention: { $ref: "#/components/schemas/RetentionSettings", description: "The lower limits that a configuration file or stack declares, and that were not applied because they would have dropped unfinished messages. The others are 0." }
        moving_payloads: { type: boolean, description: "True after `retention.age` was raised, until the compactor has moved the small messages that would expire by the former age. Never true on the embedded store." }
        held_by: { type: array, description: What keeps old messages in storage., items: { $ref: "#/components/schemas/Hold" } }
        start: { type: object, additionalProperties: { $ref: "#/components/schemas/Offset" }, description: "The cut at which the messages begin; absent if none were dropped." }
        oldest_at: { type: string, format: date-time, description: When the first stored message became visible. }
        newest_at: { type: string, format: date-time, description: When the last stored message became visible. }
        link: { $ref: "#/components/schemas/LinkMark" }
        links: { type: array, description: The links that were pointed to the topic., items: { $ref: "#/components/schemas/Name" } }
        fork: { $ref: "#/components/schemas/Fork" }
        forks: { type: array, description: The topics that were forked from it., items: { $ref: "#/components/schemas/Name" } }
        fence: { $ref: "#/components/schemas/Fence" }
    Hold:
      type: object
      required: [reason]
      properties:
        reason: { type: string, description: "One of `no_retention`; `fork`; `deleted_fork`, which lasts a few hours and while that fork has forks; or `subscription`, if retention.consumed or latest_per_key is waiting for it." }
        name: { type: string, description: The name of the fork or subscription. }
    Fork:
      type: object
      description: The origin of a fork.
      required: [parent, parent_id, cut]
      properties:
        parent: { type: string, description: "The parent's name, or its last name if it was deleted." }
        parent_id: { $ref: "#/components/schemas/Id" }
        parent_deleted: { type: boolean }
        cut: { type: object, additionalProperties: { $ref: "#/components/schemas/Offset" }, description: The position in the parent at which the fork was made. }
    Fence:
      type: object
      examples:
        - {epoch: 2, active: true}
      required: [epoch, active]
      properties:
        epoch: { type: integer, format: int64, description: The number of times that the fencing token has changed. }
        active: { type: boolean, description: False after the fence was lifted. }
    LinkMark:
      type: object
      description: Present on a link in a listing, and on a status that was requested through a link.
      required: [name, target]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        target: { $ref: "#/components/schemas/Name" }
    Link:
      type: object
      examples:
        - {name: orders, target: orders.green, topic_id: pd5p6g9fz8fmz2td, created_at: '2026-12-21T12:00:00.000Z'}
      required: [name, target, created_at]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        target: { $ref: "#/components/schemas/Name" }
        topic_id: { $ref: "#/components/schemas/Id" }
        dangling: { type: boolean, description: "The link is suspended, or its topic was deleted and no other topic has that name." }
        suspended: { type: boolean, description: The topic was renamed out of the prefixes of the token that set the link. }
        created_at: { $ref: "#/components/schemas/Time" }
    LinkRequest:
      type: object
      examples:
        - {target: orders.green}
      required: [target]
      additionalProperties: false
      properties:
        target: { $ref: "#/components/schemas/Name" }
    SealRequest:
      type: object
      examples:
        - {delayed: keep}
      additionalProperties: false
      properties:
        delayed: { type: [string, "null"], enum: [keep, dead_letter, null], description: "`keep`, the default, delivers delayed messages when they are due. `dead_letter` moves them to the dead-letter topic of each subscription, and is rejected if one has none." }
    TruncateRequest:
      type: object
      examples:
        - {before: '2026-12-21T12:00:00.000Z'}
      required: [before]
      additionalProperties: false
      properties:
        before: { $ref: "#/components/schemas/Position" }
    RenameRequest:
      type: object
      examples:
        - {to: orders.blue, leave_link: true}
      required: [to]
      additionalProperties: false
      properties:
        to: { $ref: "#/components/schemas/Name" }
        leave_link: { type: boolean, description: The old name becomes a link to the topic. }
    RedriveRequest:
      type: object
      examples:
        - {filter: {reason: max_deliveries}, rate: 100}
      additionalProperties: false
      properties:
        subscription: { type: string, description: "The subscription to take messages from; required if the topic has several. If it has none, one named `redrive` is created." }
        to: { type: [string, "null"], description: "Send the messages to all subscriptions of this topic. By default, each returns only to the subscription in which it failed." }
        filter: { $ref: "#/components/schemas/RedriveSelection" }
        rate: { type: integer, minimum: 0, maximum: 1000000, description: Maximum messages per second; 0 means no limit. }
        discard: { type: boolean, description: "Acknowledge the messages instead of moving them. Not with `to`. Messages that were produced directly to the topic are skipped unless `filter.ids` names them." }
        up_to: { type: string, minLength: 1, description: "The `up_to` of a dry run, which excludes the dead letters that have arrived since. Not with `filter.ids`. After a purge or seek of the subscription, it fails with `precondition_failed`." }
    RedriveSelection:
      type: object
      description: >-
        A message must meet all given conditions. `from` (inclusive) and `until` (exclusive) refer to when it became a
        dead letter. An empty `pattern` or `search` is rejected, and with `discard` so is any empty or null condition.
      examples:
        - {key: customer-7, from: '2026-12-21T12:00:00.000Z', headers: {kind: [refund]}}
      additionalProperties: false
      properties:
        from: { $ref: "#/components/schemas/Time" }
        until: { $ref: "#/components/schemas/Time" }
        reason: { type: string, maxLength: 256 }
        key: { type: string }
        key_base64: { type: string }
        headers: { type: object, additionalProperties: true, description: "Conditions by header, as in a subscription's filter." }
        ids: { type: array, minItems: 1, maxItems: 100, items: { type: string }, description: "IDs of messages in the dead-letter topic, or of failed jobs if a job queue has created that topic." }
        pattern: { type: string, maxLength: 256, description: "The pattern of the reason, exactly as `by_pattern` reports it." }
        search: { type: string, maxLength: 256, description: "A message's whole ID, source ID, job ID or SQS MessageId, or a part of its reason, its stack trace, its key or the first MiB of its body, ignoring case." }
    Redrive:
      type: object
      examples:
        - {id: 1a0c41e7a00k3v9x, state: running, subscription: look, moved: 64, left: 36, unmatched: 0, skipped: 0, created_at: '2026-12-21T12:00:00.000Z', modified_at: '2026-12-21T12:00:01.000Z'}
      required: [id, state, moved, left, unmatched, skipped, created_at, modified_at]
      properties:
        id: { $ref: "#/components/schemas/Id" }
        state: { type: string, x-extensible-enum: [running, done, cancelled, failed], description: "One of `running`, `done`, `cancelled` and `failed`." }
        subscription: { $ref: "#/components/schemas/Name" }
        to: { $ref: "#/components/schemas/Name" }
        filter: { type: object, additionalProperties: {}, description: "As in the request. The `monitor` right sees its key, reason, pattern, search and header values as `_hidden`." }
        rate: { type: integer, format: int64 }
        discard: { type: boolean }
        moved: { type: integer, format: int64 }
        discarded: { type: integer, format: int64, description: Takes the place of `moved` if `discard` is set. }
        left: { type: integer, format: int64, description: Estimated number of messages not yet examined. }
        unmatched: { type: integer, format: int64, description: Messages that were not moved because they do not match the filter. }
        skipped: { type: integer, format: int64, description: Messages that were not moved because a consumer has claimed them or their destination cannot take them. }
        skipped_ids:
          type: array
          items: { $ref: "#/components/schemas/MessageId" }
          description: The IDs in `filter.ids` that count as `skipped`. They include unknown messages and those that were already redriven.
        reason: { type: string, description: "Why it failed, why the last message was skipped, that the filter matched nothing, or that unmatched messages have no source." }
        created_at: { $ref: "#/components/schemas/Time" }
        modified_at: { $ref: "#/components/schemas/Time" }
    RedriveList:
      type: object
      examples:
        - {redrives: []}
      required: [redrives]
      properties:
        redrives: { type: array, items: { $ref: "#/components/schemas/Redrive" } }
        next_cursor: { type: string }
    ForkRequest:
      type: object
      description: "`at` defaults to `latest`."
      examples:
        - {to: orders.try, at: latest}
      required: [to]
      additionalProperties: false
      properties:
        to: { $ref: "#/components/schemas/Name" }
        at: { $ref: "#/components/schemas/Position" }
    FenceRequest:
      type: object
      examples:
        - {token: writer-2, if: writer-1}
      required: [token]
      additionalProperties: false
      properties:
        token: { type: string, description: The new fencing token. An empty token lifts the fence. }
        if: { type: [string, "null"], description: The token that the topic must currently have; empty if it must have none. }
    ExpectedOffsets:
      type: object
      description: |
        The expected next offset of each segment that the messages go to. Either all messages are stored or none. Fails
        with `offset_mismatch` if a segment ends elsewhere, or has been split or merged. Messages without a key go to
        the first segment by id. Cannot be combined with delays.
      minProperties: 1
      maxProperties: 32
      additionalProperties: { $ref: "#/components/schemas/Offset" }
    Dropped:
      type: object
      description: Messages that retention has dropped for one reason.
      required: [reason, messages, bytes, last_at]
      properties:
        reason: { type: string, description: "`age`, `bytes` or `consumed` as in the topic's retention; `ttl` for messages that had expired; `truncated`." }
        messages: { type: integer, format: int64 }
        bytes: { type: integer, format: int64, description: Size of their bodies. }
        last_at: { $ref: "#/components/schemas/Time" }
    Lost:
      type: object
      description: >-
        Messages that a raised `retention.age` cannot save, because their payloads expired by the former age; absent if there are
        none. `messages` of the topic does not count them. Once they are the oldest of their segment, `dropped` counts them under `age`.
      required: [messages, bytes, ranges]
      properties:
        messages: { type: integer, format: int64 }
        bytes: { type: integer, format: int64, description: Size of their bodies. }
        more: { type: boolean, description: The count is not complete yet. }
        ranges: { type: array, description: One for each segment with lost messages., items: { $ref: "#/components/schemas/LostRange" } }
    LostRange:
      type: object
      required: [first, last, messages]
      properties:
        first: { type: string, description: ID of the first lost message of the segment. }
        last: { type: string, description: ID of the last lost message of the segment. }
        messages: { type: integer, format: int64, description: How many messages from `first` to `last` are lost. The others in that range are readable. }
    TopicEntry:
      type: object
      required: [name, id, created_at]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        id: { $ref: "#/components/schemas/Id" }
        created_at: { $ref: "#/components/schemas/Time" }
        state: { type: string, description: "`open` or `sealed`. Absent for a link, whose id is that of its target topic." }
        forked: { type: boolean, description: The topic is a fork. }
        link: { $ref: "#/components/schemas/LinkMark" }
    TopicList:
      type: object
      examples:
        - {topics: [{name: orders, id: pd5p6g9fz8fmz2td, created_at: '2026-12-21T12:00:00.000Z'}], next_cursor: MW9yZGVycw}
      required: [topics]
      properties:
        topics:
          type: array
          items: { $ref: "#/components/schemas/TopicEntry" }
        next_cursor: { type: string }
    SlotRange:
      type: object
      description: "Slots [lo, hi) of 65536."
      required: [lo, hi]
      properties: { lo: { type: integer, format: int64 }, hi: { type: integer, format: int64 } }
    Rate:
      type: object
      required: [score, messages_per_second, bytes_per_second, commits_per_second]
      properties:
        window: { type: number, format: double, description: "Length of the window that the rate is averaged over, in seconds." }
        score: { type: number, format: double, description: "Load relative to the topic's targets; 1 is the target load of one segment." }
        messages_per_second: { type: number, format: double }
        bytes_per_second: { type: number, format: double }
        commits_per_second: { type: number, format: double }
    SegmentList:
      type: object
      examples:
        - {segments: [{id: f3mnexn90qbfrxs3, range: {lo: 0, hi: 65536}, state: open, epoch: 1, first_offset: 0, next_offset: 1,
              bytes: 13, commits: 1, created_at: '2026-12-21T12:00:00.000Z', predecessors: [], successors: [], mean: {
                window: 60, score: 0.004, messages_per_second: 1, bytes_per_second: 13, commits_per_second: 1}}]}
      required: [segments]
      properties:
        segments: { type: array, items: { $ref: "#/components/schemas/Segment" } }
        next_cursor: { type: string }
    SegmentLoad:
      type: object
      description: The last measurement of the leader; absent if it does not monitor the segment.
      required: [measured_at, score, hot, last, rates]
      properties:
        measured_at: { $ref: "#/components/schemas/Time" }
        score: { type: number, format: double, description: "The highest score of all rates." }
        hot: { type: boolean, description: "Most of the load is on a single slot, which cannot be split." }
        last: { $ref: "#/components/schemas/Rate" }
        rates: { type: array, items: { $ref: "#/components/schemas/Rate" }, description: Moving averages. }
    Segment:
      type: object
      required: [id, range, state, epoch, first_offset, next_offset, bytes, commits, created_at, predecessors, successors, mean]
      properties:
        id: { $ref: "#/components/schemas/Id" }
        range: { $ref: "#/components/schemas/SlotRange" }
        state: { type: string, enum: [open, sealed] }
        epoch: { type: integer, format: int64, description: "The epoch of the topic's segment map in which the segment was created." }
        first_offset: { $ref: "#/components/schemas/Offset" }
        next_offset: { $ref: "#/components/schemas/Offset" }
        bytes: { type: integer, format: int64, description: Total size of all bodies ever appended. }
        commits: { type: integer, format: int64, description: The number of appends. }
        created_at: { $ref: "#/components/schemas/Time" }
        sealed_at: { $ref: "#/components/schemas/Time" }
        predecessors: { type: array, items: { $ref: "#/components/schemas/Id" } }
        successors: { type: array, items: { $ref: "#/components/schemas/Id" } }
        mean: { $ref: "#/components/schemas/Rate" }
        load: { $ref: "#/components/schemas/SegmentLoad" }
    SplitRequest:
      type: object
      description: Splits into two parts unless into or at is given.
      examples:
        - {into: 2}
      additionalProperties: false
      properties:
        into: { type: [integer, "null"], minimum: 2, maximum: 16, description: "Number of parts of equal load in the last minutes, or of equal size if there was little load. There are fewer if the range has too few slots or one slot has most of the load." }
        at: { type: [array, "null"], maxItems: 15, items: { type: integer, minimum: 0, maximum: 65535 }, description: "Slots to split at instead, ascending; each is the first slot of a part." }
        dry_run: { type: boolean, description: Return what would be done without doing it. }
    MergeRequest:
      type: object
      examples:
        - {segments: [07dfgkyt91kjqaq7, kez9k3yr6s4022cc]}
      required: [segments]
      additionalProperties: false
      properties:
        segments: { type: array, minItems: 2, maxItems: 16, items: { $ref: "#/components/schemas/Id" }, description: "Segments with adjacent ranges, in any order." }
        dry_run: { type: boolean, description: Return what would be done without doing it. }
    SegmentChange:
      type: object
      examples:
        - {topic: orders, action: split, dry_run: false, segments: [f3mnexn90qbfrxs3], made: [07dfgkyt91kjqaq7, kez9k3yr6s4022cc],
          ranges: [{lo: 0, hi: 32768}, {lo: 32768, hi: 65536}]}
      required: [topic, action, dry_run, segments, made, ranges]
      properties:
        topic: { $ref: "#/components/schemas/Name" }
        action: { type: string, enum: [split, merge] }
        dry_run: { type: boolean }
        segments: { type: array, items: { $ref: "#/components/schemas/Id" }, description: The segments that are replaced. }
        made: { type: array, items: { $ref: "#/components/schemas/Id" }, description: "The new segments, by range; empty for a dry run." }
        ranges: { type: array, items: { $ref: "#/components/schemas/SlotRange" } }
    EventList:
      type: object
      examples:
        - {events: [{id: kz5v2k7th3hmstsq, at: '2026-12-21T12:00:00.000Z', topic: orders, topic_id: pd5p6g9fz8fmz2td,
              action: split, reason: by hand, segments: [f3mnexn90qbfrxs3], made: [07dfgkyt91kjqaq7, kez9k3yr6s4022cc],
              ranges: [{lo: 0, hi: 32768}, {lo: 32768, hi: 65536}]}]}
      required: [events]
      properties:
        events: { type: array, items: { $ref: "#/components/schemas/Event" } }
        next_cursor: { type: string }
    Event:
      type: object
      required: [id, at, topic, topic_id, action, reason, segments, made, ranges]
      properties:
        id: { $ref: "#/components/schemas/Id" }
        at: { $ref: "#/components/schemas/Time" }
        topic: { $ref: "#/components/schemas/Name" }
        topic_id: { $ref: "#/components/schemas/Id" }
        action: { type: string, enum: [split, merge, hot] }
        reason: { type: string, description: Human-readable; may change. }
        leader_epoch: { type: integer, format: int64, description: The lease epoch of the leader that made the change; absent for a manual change. }
        segments: { type: array, items: { $ref: "#/components/schemas/Id" } }
        made: { type: array, items: { $ref: "#/components/schemas/Id" } }
        ranges: { type: array, items: { $ref: "#/components/schemas/SlotRange" }, description: "The ranges of the segments in `made`, or the range of a hot segment." }

    Producer:
      type: [object, "null"]
      description: |
        Makes the request safe to retry. The sequence number of an id must increase with each request; gaps are allowed.
        A retry must have the same messages: only their number is compared, so different messages under a used sequence
        number get the results of the first ones.
      required: [id, sequence]
      additionalProperties: false
      properties:
        id: { type: string, minLength: 1, maxLength: 128 }
        sequence: { type: integer, format: int64, minimum: 1, maximum: 9007199254740991 }
    ProduceRequest:
      type: object
      examples:
        - {messages: [{key: c42, body: '{"order": 17}', headers: {kind: new}}, {body: later, delay: 600}]}
      required: [messages]
      additionalProperties: false
      properties:
        messages:
          type: array
          minItems: 1
          maxItems: 10000
          items: { $ref: "#/components/schemas/MessageIn" }
        producer: { $ref: "#/components/schemas/Producer" }
        fence: { type: string, description: The fencing token of the topic's exclusive writer. }
        expected_offset: { $ref: "#/components/schemas/ExpectedOffsets" }
    MessageIn:
      type: object
      description: A message without body and body_base64 is empty.
      examples:
        - {key: c42, body: '{"remind": 42}'}
      additionalProperties: false
      properties:
        key: { $ref: "#/components/schemas/Key" }
        key_base64: { $ref: "#/components/schemas/KeyBase64" }
        body: { type: [string, "null"], description: At most the topic's max_message_bytes. }
        body_base64: { $ref: "#/components/schemas/BodyBase64" }
        headers: { $ref: "#/components/schemas/Headers" }
        delay: { $ref: "#/components/schemas/Delay" }
        deliver_at: { $ref: "#/components/schemas/DeliverAt" }
        ttl: { $ref: "#/components/schemas/Ttl" }
        dedup_id: { $ref: "#/components/schemas/DedupId" }
    Warnings:
      type: array
      items: { type: string, enum: [delay_ignored, expires_before_visible] }
    ProduceAnswer:
      type: object
      examples:
        - {results: [{id: f3mnexn90qbfrxs3-0, created_at: '2026-12-21T12:00:00.000Z', visible_at: '2026-12-21T12:00:00.000Z'},
            {delayed_id: 1797854400000-v7f3g8j0g93jjtjb-0, created_at: '2026-12-21T12:00:00.000Z', visible_at: '2026-12-21T12:10:00.000Z'},
            {error: {code: invalid_argument, message: 'delay: must be at least 0 seconds, not -1', retryable: false,
                details: {field: delay, limit: 0}}}]}
      required: [results]
      properties:
        results:
          type: array
          items: { $ref: "#/components/schemas/ProduceResult" }
    ProduceResult:
      type: object
      examples:
        - {id: f3mnexn90qbfrxs3-0, created_at: '2026-12-21T12:00:00.000Z', visible_at: '2026-12-21T12:00:00.000Z'}
      description: An id, a delayed_id if the message is delayed, or an error.
      properties:
        id: { $ref: "#/components/schemas/MessageId" }
        delayed_id: { $ref: "#/components/schemas/DelayedId" }
        created_at: { $ref: "#/components/schemas/Time" }
        visible_at: { $ref: "#/components/schemas/Time" }
        expires_at: { $ref: "#/components/schemas/Time" }
        warnings: { $ref: "#/components/schemas/Warnings" }
        duplicate: { type: boolean, description: A message with the same dedup_id was already stored. The id and times are those of the original. }
        error: { $ref: "#/components/schemas/Error" }
    ReplaceResult:
      type: object
      examples:
        - {delayed_id: 1797854400000-v7f3g8j0g93jjtjb-0, created_at: '2026-12-21T12:00:00.000Z', visible_at: '2026-12-21T12:10:00.000Z',
            replaced: true}
      description: The new message has a delayed_id, or an id if it has no delay.
      required: [created_at, visible_at, replaced]
      properties:
        id: { $ref: "#/components/schemas/MessageId" }
        delayed_id: { $ref: "#/components/schemas/DelayedId" }
        created_at: { $ref: "#/components/schemas/Time" }
        visible_at: { $ref: "#/components/schemas/Time" }
        expires_at: { $ref: "#/components/schemas/Time" }
        warnings: { type: array, items: { type: string }, description: "As in a ProduceResult, such as `expires_before_visible`." }
        replaced: { type: boolean, description: "A message of that name was waiting, and is never delivered." }
    RunsAnswer:
      type: object
      required: [runs]
      properties:
        runs:
          type: array
          items: { $ref: "#/components/schemas/Run" }
    Run:
      type: object
      description: |
        The result for `count` records of the batch, starting with record `first`. Record first+i is message
        offset+i of the segment; if it is delayed, i is added to the last number of delayed_id.
      required: [first, count, offset]
      properties:
        first: { type: integer, format: int64 }
        count: { type: integer, format: int64 }
        segment: { $ref: "#/components/schemas/Id" }
        offset: { $ref: "#/components/schemas/Offset" }
        delayed_id: { $ref: "#/components/schemas/DelayedId" }
        created_at: { $ref: "#/components/schemas/Time" }
        visible_at: { $ref: "#/components/schemas/Time" }
        expires_at: { $ref: "#/components/schemas/Time" }
        warnings: { $ref: "#/components/schemas/Warnings" }
        duplicate: { type: boolean, description: A message with the same dedup_id was already stored. The id and times are those of the original. }
        error: { $ref: "#/components/schemas/Error" }
    ObjectIn:
      type: object
      required: [size]
      additionalProperties: false
      properties:
        size: { type: integer, format: int64, minimum: 0, maximum: 5368709120 }
        checksum: { $ref: "#/components/schemas/Checksum" }
        md5: { $ref: "#/components/schemas/Md5" }
    Md5: { type: string, pattern: "^[A-Za-z0-9+/]{22}==$", description: "An MD5 digest in base64. It is used only if the response has `md5_required`." }
    MultipartStart:
      type: object
      required: [size]
      additionalProperties: false
      properties:
        size: { type: integer, format: int64, minimum: 1, maximum: 5368709120 }
        content_type: { type: string, maxLength: 255, description: "Becomes the header `content-type` of the message, unless its reference has that header." }
    PartIn:
      type: object
      required: [number, checksum]
      additionalProperties: false
      properties:
        number: { type: integer, format: int64, minimum: 1 }
        checksum: { $ref: "#/components/schemas/Checksum" }
        md5: { $ref: "#/components/schemas/Md5" }
    MultipartSign:
      type: object
      description: Requests URLs for parts. It may be repeated, for example after a URL has expired.
      required: [object, parts]
      additionalProperties: false
      properties:
        object: { type: string, minLength: 1, maxLength: 256 }
        parts:
          type: array
          minItems: 1
          maxItems: 100
          items: { $ref: "#/components/schemas/PartIn" }
    MultipartComplete:
      type: object
      description: >-
        Turns the parts into an object, given the checksum of all of its bytes. It may be repeated. It fails with `object_invalid` if a part is
        missing or the checksum differs, and with `object_not_found` if the upload was aborted.
      required: [object, checksum]
      additionalProperties: false
      properties:
        object: { type: string, minLength: 1, maxLength: 256 }
        checksum: { $ref: "#/components/schemas/Checksum" }
    MultipartAbort:
      type: object
      description: Frees the parts of an upload that will not be completed. It may be repeated.
      required: [object]
      additionalProperties: false
      properties:
        object: { type: string, minLength: 1, maxLength: 256 }
    Multipart:
      type: object
      required: [object, part_size, parts]
      properties:
        object: { type: string, description: The name to use in the other steps and in the reference. }
        part_size: { type: integer, format: int64, minimum: 1, description: The size of every part but the last. }
        parts: { type: integer, format: int64, minimum: 1, description: The number of parts. }
    UploadMessage:
      type: object
      description: The message whose body is to be uploaded. If the topic would reject it, the request fails, so that no byte is uploaded in vain.
      additionalProperties: false
      properties:
        key: { $ref: "#/components/schemas/Key" }
        key_base64: { $ref: "#/components/schemas/KeyBase64" }
        headers: { $ref: "#/components/schemas/Headers" }
        delay: { $ref: "#/components/schemas/Delay" }
        deliver_at: { $ref: "#/components/schemas/DeliverAt" }
        ttl: { $ref: "#/components/schemas/Ttl" }
        dedup_id: { $ref: "#/components/schemas/DedupId" }
        key_derived: { type: boolean, description: "The sender will apply the `partition_key` of the response." }
    UploadsRequest:
      type: object
      description: Exactly one field besides `message` is required.
      examples:
        - {objects: [{size: 5242880, checksum: 'crc32c:0000abcd'}]}
      additionalProperties: false
      properties:
        objects:
          type: array
          minItems: 1
          maxItems: 100
          items: { $ref: "#/components/schemas/ObjectIn" }
        start: { $ref: "#/components/schemas/MultipartStart" }
        sign: { $ref: "#/components/schemas/MultipartSign" }
        complete: { $ref: "#/components/schemas/MultipartComplete" }
        abort: { $ref: "#/components/schemas/MultipartAbort" }
        message: { $ref: "#/components/schemas/UploadMessage" }
    Upload:
      type: object
      properties:
        object: { type: string, description: The name to submit as a reference. }
        url: { type: string }
        method: { type: string }
        headers: { $ref: "#/components/schemas/HeaderValues" }
        expires_at: { $ref: "#/components/schemas/Time" }
        error: { $ref: "#/components/schemas/Error" }
    UploadsAnswer:
      type: object
      examples:
        - {uploads: [{object: uploads/pd5p6g9fz8fmz2td/agvr35brf4ms47wz, url: 'http://127.0.0.1:8080/v1/objects/uploads/pd5p6g9fz8fmz2td/agvr35brf4ms47wz?expires=…&signature=…',
              method: PUT, headers: {x-spillway-checksum: 'crc32c:0000abcd'}, expires_at: '2026-12-21T12:10:00.000Z'}]}
      required: [uploads]
      properties:
        uploads:
          type: array
          description: One for each requested object or part, in order.
          items: { $ref: "#/components/schemas/Upload" }
        multipart: { $ref: "#/components/schemas/Multipart" }
        md5_required: { type: boolean, description: "The object store may ignore `checksum`. Request URLs with `md5` too, so that it rejects damaged bytes." }
        partition_key: { type: string, description: "The topic's rule for keys, if it has one. The sender has to apply it, because the server reads no upload." }
    ReferenceIn:
      type: object
      required: [object, format]
      additionalProperties: false
      properties:
        object: { type: string, minLength: 1, maxLength: 256 }
        format: { type: string, enum: [payload, batch], description: "With `payload`, the object is the body of one message, which the other fields describe. With `batch`, it is an encoded batch." }
        key: { $ref: "#/components/schemas/Key" }
        key_base64: { $ref: "#/components/schemas/KeyBase64" }
        headers: { $ref: "#/components/schemas/Headers" }
        delay: { $ref: "#/components/schemas/Delay" }
        deliver_at: { $ref: "#/components/schemas/DeliverAt" }
        ttl: { $ref: "#/components/schemas/Ttl" }
        dedup_id: { $ref: "#/components/schemas/DedupId" }
        key_derived: { type: boolean, description: "The sender has applied the topic's `partition_key`, so a message without a key has none. Also for the format `batch`." }
        size: { type: [integer, "null"], format: int64, minimum: 0, maximum: 5368709120, description: Must match the size of the object. }
        checksum: { $ref: "#/components/schemas/Checksum" }
    ReferencesRequest:
      type: object
      examples:
        - {references: [{object: uploads/pd5p6g9fz8fmz2td/agvr35brf4ms47wz, format: payload, key: c42}]}
      required: [references]
      additionalProperties: false
      properties:
        references:
          type: array
          minItems: 1
          maxItems: 100
          items: { $ref: "#/components/schemas/ReferenceIn" }
        producer: { $ref: "#/components/schemas/Producer" }
        fence: { type: string, description: The fencing token of the topic's exclusive writer. }
        expected_offset: { $ref: "#/components/schemas/ExpectedOffsets" }
    Position:
      description: |
        `earliest` (before the oldest message), `latest` (after the newest), a time, an object with an offset for each
        segment, a message id (whose time applies to other segments), or an offset if the topic has only ever had one
        segment.
      oneOf:
        - type: string
        - type: object
          additionalProperties: { $ref: "#/components/schemas/Offset" }
        - { $ref: "#/components/schemas/Offset" }
    SubscriptionConfig:
      type: object
      examples:
        - {visibility_timeout: 60, max_deliveries: 5, dead_letter_topic: orders.dead, backoff: [1, 10]}
      additionalProperties: false
      properties:
        ordering: { type: [string, "null"], enum: [none, key, null], description: "Defaults to `none`. With `key`, messages with the same key are delivered in order: one at a time, or together in one response. Messages with other keys, or none, are not blocked. It cannot be changed later." }
        visibility_timeout: { type: [number, "null"], format: double, minimum: 1, maximum: 43200, description: Seconds for which a claim hides its messages. Defaults to 30. }
        max_deliveries: { type: [integer, "null"], minimum: 0, maximum: 1000, description: "Failed deliveries after which a message goes to dead_letter_topic, which is then required; 0 means no limit." }
        dead_letter_topic: { type: [string, "null"] }
        max_in_flight: { type: [integer, "null"], minimum: 1, maximum: 120000, description: Maximum number of claimed messages in each segment. Defaults to 20000. }
        backoff: { type: [array, "null"], maxItems: 16, items: { type: number, format: double, minimum: 0, maximum: 43200 }, description: "Delays in seconds after the first, second, … failed delivery; the last one applies to all further ones. By default there is no backoff. An expired claim counts as a failure, but after the first delivery its messages can be claimed again at once." }
        filter: { $ref: "#/components/schemas/Filter" }
        fair: { type: [boolean, "null"], description: Let other keys overtake a key with a large backlog. }
        backoff_jitter: { type: [number, "null"], format: double, minimum: 0, maximum: 1, description: "The largest fraction by which each delay of the backoff is randomly shortened; 0 by default. The SDKs and triggers apply it to their default backoff too." }
        max_in_flight_per_key: { type: [integer, "null"], minimum: 0, maximum: 1000, description: "Maximum number of messages of one key that are claimed or wait for a retry, in all segments; 0 means no limit. With ordering `none`, a limit of 1000 remains after its removal." }
        max_latency: { type: [number, "null"], format: double, minimum: 0, maximum: 31622400, description: "Seconds that a message may take from becoming due until it is finished, at least 5; 0 means the default of 900, with which a longer visibility_timeout excuses time in flight. In a job queue, 0 sets the default of that queue. The diagnosis judges delays by it, and delivery does not depend on it. If it is omitted, an existing subscription matches whatever its value." }
        rate_limit: { $ref: "#/components/schemas/RateLimit" }
        rate_limit_per_key: { $ref: "#/components/schemas/RateLimit" }
        result_topic: { type: [string, "null"], description: "Receives the results of the jobs; see docs/reference/results.md. It needs the rights of a forward to that topic." }
        result_lookup: { type: [number, "null"], format: double, minimum: 0, maximum: 2592000, description: "Seconds for which a result can be looked up by its job's ID, at least 60; 0 means no lookups. It needs `result_topic`." }
        completion_topic: { type: [string, "null"], description: "Receives one `Completion` when the topic is sealed and all its jobs are finished. It needs what `result_topic` needs, and cannot be changed later." }
        start: { $ref: "#/components/schemas/Position" }
    SubscriptionPatch:
      type: object
      description: Omitted fields are left unchanged; ordering, start and completion_topic cannot be changed.
      examples:
        - {visibility_timeout: 120}
      additionalProperties: false
      properties:
        visibility_timeout: { type: [number, "null"], format: double, minimum: 1, maximum: 43200 }
        max_deliveries: { type: [integer, "null"], minimum: 0, maximum: 1000 }
        dead_letter_topic: { type: [string, "null"] }
        max_in_flight: { type: [integer, "null"], minimum: 1, maximum: 120000 }
        backoff: { type: [array, "null"], maxItems: 16, items: { type: number, format: double, minimum: 0, maximum: 43200 } }
        filter: { $ref: "#/components/schemas/Filter" }
        fair: { type: [boolean, "null"] }
        max_in_flight_per_key: { type: [integer, "null"], minimum: 0, maximum: 1000 }
        backoff_jitter: { type: [number, "null"], format: double, minimum: 0, maximum: 1 }
        max_latency: { type: [number, "null"], format: double, minimum: 0, maximum: 31622400 }
        rate_limit: { $ref: "#/components/schemas/RateLimit" }
        rate_limit_per_key: { $ref: "#/components/schemas/RateLimit" }
        result_topic: { type: [string, "null"] }
        result_lookup: { type: [number, "null"], format: double, minimum: 0, maximum: 2592000 }
        completion_topic: { type: [string, "null"], description: "Must lead to the current completion topic. Repeating it resumes a setting that a rename has suspended." }
    RateLimit:
      type: [object, "null"]
      description: >-
        `rate_limit` limits the deliveries to all consumers together, and `rate_limit_per_key` those of each key. Redeliveries count,
        and messages without a key count only towards `rate_limit`. An update replaces a limit as a whole, and `{}` removes it.
        Once a subscription with ordering `none` has had a `rate_limit_per_key`, at most 1000 messages of a key are claimed or wait
        for a retry.
      examples:
        - {deliveries: 100, period: 60, burst: 10}
      additionalProperties: false
      properties:
        deliveries: { type: [integer, "null"], minimum: 0, maximum: 1000000, description: Deliveries in each period. Required with `period` or `burst`. }
        period: { type: [number, "null"], format: double, minimum: 0, maximum: 2678400, description: "Seconds, at least 0.01. Defaults to 1." }
        burst: { type: [integer, "null"], minimum: 0, maximum: 1000000, description: "How many unused deliveries can be saved up and then made at once; at least those of 10 ms. Defaults to those of one second, rounded up, but at most `deliveries`." }
    RateLimitSettings:
      type: object
      description: A RateLimit with defaults filled in. It is absent if there is no limit.
      required: [deliveries, period, burst]
      properties:
        deliveries: { type: integer, format: int64 }
        period: { type: number, format: double }
        burst: { type: integer, format: int64 }
    Filter:
      type: [object, "null"]
      description: Selects messages; `{}` matches all. An update replaces the whole filter. At most 4 KiB.
      examples:
        - {headers: {kind: [new, {prefix: re}], size: [{range: [1, 5]}]}}
      additionalProperties: false
      properties:
        headers: { $ref: "#/components/schemas/HeaderConditions" }
    HeaderConditions:
      type: object
      description: |
        Each header must meet one of its conditions: a string that it equals, `{"prefix":"re"}`, `{"exists":true}`,
        `{"range":[1,5]}` (inclusive; null leaves an end open), or `{"not":[…]}` with strings, prefixes and ranges. A
        header that is absent meets only `{"exists":false}`.
      additionalProperties: { type: array, minItems: 1, items: {} }
    SubscriptionSettings:
      type: object
      description: The configuration of a subscription, with defaults filled in; the fields are those of SubscriptionConfig.
      required: [ordering, visibility_timeout, max_deliveries, dead_letter_topic, max_in_flight, backoff]
      properties:
        ordering: { type: string, enum: [none, key] }
        visibility_timeout: { type: number, format: double }
        max_deliveries: { type: integer, format: int64 }
        dead_letter_topic: { type: string }
        max_in_flight: { type: integer, format: int64 }
        backoff: { type: array, items: { type: number, format: double } }
        filter: { type: object, additionalProperties: {}, description: "The filter as it was given. This field, `fair` and `max_in_flight_per_key` are absent unless set." }
        fair: { type: boolean }
        max_in_flight_per_key: { type: integer, format: int64 }
        backoff_jitter: { type: number, format: double, description: Absent if it is 0. }
        max_latency: { type: number, format: double, description: "Absent unless set; the default is 900." }
        rate_limit: { $ref: "#/components/schemas/RateLimitSettings" }
        rate_limit_per_key: { $ref: "#/components/schemas/RateLimitSettings" }
        result_topic: { type: string, description: "This field, `result_lookup` and `completion_topic` are absent unless set." }
        result_lookup: { type: number, format: double }
        completion_topic: { type: string }
        start: { type: string, description: "`earliest`, `latest` or a time; absent if the subscription started from offsets." }
    SubscriptionEntry:
      type: object
      required: [name, topic, created_at, modified_at, config]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        topic: { $ref: "#/components/schemas/Name" }
        created_at: { $ref: "#/components/schemas/Time" }
        modified_at: { $ref: "#/components/schemas/Time" }
        config: { $ref: "#/components/schemas/SubscriptionSettings" }
        sns: { $ref: "#/components/schemas/SnsSubscriber" }
        paused: { type: boolean, description: Delivery to the subscription is paused. }
    SegmentCursor:
      type: object
      required: [segment, floor, next, end, ready, in_flight, delayed]
      properties:
        segment: { $ref: "#/components/schemas/Id" }
        floor: { $ref: "#/components/schemas/Offset" }
        next: { $ref: "#/components/schemas/Offset" }
        end: { $ref: "#/components/schemas/Offset" }
        ready: { type: integer, format: int64 }
        in_flight: { type: integer, format: int64 }
        delayed: { type: integer, format: int64 }
    Totals:
      type: object
      description: The finished jobs of the current round of a subscription with a `completion_topic`.
      required: [succeeded, dead_lettered, removed]
      properties:
        succeeded: { type: integer, format: int64, description: "Jobs that a worker or a trigger has acknowledged, with or without a result." }
        dead_lettered: { type: integer, format: int64 }
        cancelled: { type: integer, format: int64, description: The cancelled jobs of a job queue. Absent if there are none. }
        removed: { type: integer, format: int64, description: "Jobs that have expired, or were filtered, dropped, purged, skipped or moved by a redrive." }
    Completion:
      type: object
      description: The end of a round. It is the body of the message in the completion topic, and part of the status from then on.
      required: [topic, subscription, round, jobs, totals, announced_at]
      properties:
        topic: { $ref: "#/components/schemas/Name" }
        subscription: { $ref: "#/components/schemas/Name" }
        round: { type: integer, format: int64, description: "1 at first. Each seek starts a new round." }
        jobs: { type: integer, format: int64, description: The sum of the totals. }
        totals: { $ref: "#/components/schemas/Totals" }
        announced_at: { $ref: "#/components/schemas/Time" }
    SubscriptionCounts:
      type: object
      description: |
        `oldest` is the oldest unfinished message; its key is included only if there is a problem. `last_claim_at` is when
        a consumer last claimed messages, and may be a few seconds behind.
      required: [ready, in_flight, delayed, segments]
      properties:
        ready: { type: integer, format: int64, description: "Messages that can be claimed now, or once earlier messages with the same key are acknowledged. Expired and dropped ones do not count." }
        ready_is_upper_bound: { type: boolean, description: "The backlog was too large to count exactly, or an SNS filter policy has yet to be applied, so `ready` may include expired, dropped or filtered messages." }
        in_flight: { type: integer, format: int64 }
        delayed: { type: integer, format: int64, description: Messages that wait after a failed delivery. }
        trigger: { $ref: "#/components/schemas/TriggerHealth" }
        oldest_age: { type: number, format: double, description: "Age of the oldest unacknowledged message, in seconds." }
        dropped_unread: { type: integer, format: int64, description: "Messages that the topic's retention dropped before the subscription had finished them. Those that its filter excludes do not count; if more than 256 batches are dropped at once, their share is estimated." }
        unreadable: { type: integer, format: int64, description: Ready and delayed messages whose stored data was missing or damaged when they were last claimed. They are retried. }
        end: { type: boolean, description: "The topic is sealed, and the subscription has finished all of its messages." }
        dead_letter_blocked:
          type: string
          description: |
            `sealed`, `fenced` or `deleted` while the dead-letter topic accepts no messages; `suspended` while one of
            the two topics has a name outside the prefixes of the token that configured dead-lettering. Messages that
            have exhausted their deliveries then stay in `delayed`, and with `ordering: key` they block their keys.
        result_blocked: { type: string, description: "`full` while the result topic is at its backlog limit, or a value of `dead_letter_blocked` for the result topic. Claims then return nothing. `storage_full` while the storage has no room for the result of a running job, which stops no claim." }
        totals: { $ref: "#/components/schemas/Totals" }
        completion: { $ref: "#/components/schemas/Completion" }
        topic_paused: { type: boolean, description: "The topic is paused, so claims return nothing even if the subscription itself is not paused." }
        problems: { type: array, items: { $ref: "#/components/schemas/Problem" }, description: "What keeps the subscription from delivering messages, worst first." }
        notices: { type: array, items: { $ref: "#/components/schemas/Notice" }, description: "About the attributes of the SQS queue, or of the subscription's SNS topic." }
        oldest: { $ref: "#/components/schemas/PendingMessage" }
        last_claim_at: { $ref: "#/components/schemas/Time" }
        longest_in_flight: { $ref: "#/components/schemas/InFlightSeconds" }
        finish_rate: { $ref: "#/components/schemas/FinishRate" }
        time_left: { $ref: "#/components/schemas/TimeLeft" }
        consumers:
          type: array
          items: { $ref: "#/components/schemas/ConsumerStatus" }
          description: Up to 100 consumers that have claims or were seen in the last hour, and the trigger. Only in the response to a GET.
        consumers_unavailable: { type: string, description: "A sentence that says why the consumers are unknown." }
        segments:
          type: array
          items: { $ref: "#/components/schemas/SegmentCursor" }
    SubscriptionStatus:
      type: object
      examples:
        - {name: billing, topic: orders, created_at: '2026-12-21T12:00:00.000Z', modified_at: '2026-12-21T12:00:00.000Z',
          config: {ordering: none, visibility_timeout: 60, max_deliveries: 5, dead_letter_topic: orders.dead, max_in_flight: 20000,
            backoff: [1, 10], start: earliest}, status: {ready: 1, in_flight: 0, delayed: 0, oldest_age: 1.5, segments: [
              {segment: f3mnexn90qbfrxs3, floor: 0, next: 0, end: 1, ready: 1, in_flight: 0, delayed: 0}]}}
      required: [name, topic, created_at, modified_at, config, status]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        topic: { $ref: "#/components/schemas/Name" }
        created_at: { $ref: "#/components/schemas/Time" }
        modified_at: { $ref: "#/components/schemas/Time" }
        config: { $ref: "#/components/schemas/SubscriptionSettings" }
        sns: { $ref: "#/components/schemas/SnsSubscriber" }
        paused: { type: boolean, description: Delivery to the subscription is paused. }
        status: { $ref: "#/components/schemas/SubscriptionCounts" }
        dismissed: { type: boolean, description: "Only in the response to a dismissal. It is false if there was nothing to dismiss." }
    PurgeAnswer:
      type: object
      examples:
        - {purged: 12}
      required: [purged]
      properties:
        purged: { type: integer, format: int64, description: "The number of dropped messages. At most 10,000 of a topic's delayed messages are counted." }
        purged_more: { type: boolean, description: There were too many delayed messages to count them all. }
    SubscriptionList:
      type: object
      examples:
        - {subscriptions: [{name: billing, topic: orders, created_at: '2026-12-21T12:00:00.000Z', modified_at: '2026-12-21T12:00:00.000Z',
              config: {ordering: none, visibility_timeout: 60, max_deliveries: 5, dead_letter_topic: orders.dead, max_in_flight: 20000,
                backoff: [1, 10], start: earliest}}]}
      required: [subscriptions]
      properties:
        subscriptions: { type: array, items: { $ref: "#/components/schemas/SubscriptionEntry" } }
        next_cursor: { type: string }
    TriggerConfig:
      type: object
      description: Set exactly one of `lambda`, `webhook`, `command` and `forward`, or only `concurrency` for an SNS subscription. Numbers that are 0 or omitted take their defaults.
      examples:
        - {lambda: my-fn, batch_size: 100}
        - {forward: {topic: archive}}
      additionalProperties: false
      properties:
        lambda: { type: string, description: The name or ARN of a function. }
        webhook: { $ref: "#/components/schemas/WebhookConfig" }
        command: { type: string, description: The name of a command that the server was started with. }
        forward: { $ref: "#/components/schemas/ForwardConfig" }
        batch_size: { type: integer, minimum: 0, maximum: 10000, description: "Maximum messages per call. Defaults to 10 for a function, to 1000 for a forward, and otherwise to 1." }
        window: { type: number, format: double, minimum: 0, maximum: 300, description: Seconds that a partial batch waits for more messages. }
        concurrency: { type: integer, minimum: 0, maximum: 20000, description: "Maximum concurrent calls, up to 1000, or in the mode `async` the maximum number of unsettled jobs. Defaults to 1 for a forward, and otherwise to 10." }
        timeout: { type: number, format: double, minimum: 0, maximum: 840, description: "Seconds that one call may take, at least 1. The default is 30, but 840 for a command, and in the mode `sync` a function's own timeout plus 10 if that is longer. The header `Spillway-Warning` says if the trigger may give up before its function." }
        max_hops: { type: integer, minimum: 0, maximum: 1000, description: "Maximum length of a chain of triggers that starts from one message, to stop loops. Defaults to 16." }
        mode: { type: string, enum: [sync, async], description: "`sync`, the default, waits for each call. `async` hands each message to a function or webhook as a job, which is settled by its receipt. `timeout` then limits only that request, and a batch has one message." }
        job_timeout: { type: number, format: double, minimum: 0, maximum: 43200, description: "Seconds after which an unsettled job is retried, at least 5. The mode `async` requires it, and `sync` refuses it." }
        result: { type: boolean, description: "With a `command` and a `batch_size` of 1, its standard output is the result of the message." }
    WebhookConfig:
      type: object
      required: [url]
      additionalProperties: false
      properties:
        url: { type: string }
        secret: { type: string, description: "`whsec_` followed by 24 to 64 bytes in base64. It is never returned, and may be omitted if the URL is unchanged." }
    Webhook:
      type: object
      required: [url]
      properties:
        url: { type: string, description: "Without the `admin` right, the path and query are replaced by `/_hidden`." }
    ForwardConfig:
      type: object
      description: Appends each message to another topic exactly once. The subscription must have the ordering `key`.
      required: [topic]
      additionalProperties: false
      properties:
        topic: { type: string, description: The name of an existing topic or link. It is resolved for each batch. }
    Forward:
      type: object
      required: [topic]
      properties:
        topic: { type: string, description: "`_hidden` if the name is outside the token's prefixes." }
    Trigger:
      type: object
      examples:
        - {topic: orders, subscription: billing, lambda: my-fn, batch_size: 100, concurrency: 10, timeout: 30, max_hops: 16,
          created_at: '2026-12-21T12:00:00.000Z', modified_at: '2026-12-21T12:00:00.000Z', health: {failures: 0, lag: 0}}
      required: [topic, subscription, batch_size, concurrency, timeout, max_hops, created_at, modified_at, health]
      properties:
        topic: { $ref: "#/components/schemas/Name" }
        subscription: { $ref: "#/components/schemas/Name" }
        lambda: { type: string }
        webhook: { $ref: "#/components/schemas/Webhook" }
        command: { type: string }
        forward: { $ref: "#/components/schemas/Forward" }
        batch_size: { type: integer, format: int64 }
        window: { type: number, format: double }
        concurrency: { type: integer, format: int64 }
        timeout: { type: number, format: double }
        max_hops: { type: integer, format: int64 }
        mode: { type: string, x-extensible-enum: [async], description: Absent for a synchronous trigger. }
        job_timeout: { type: number, format: double }
        result: { type: boolean }
        created_at: { $ref: "#/components/schemas/Time" }
        modified_at: { $ref: "#/components/schemas/Time" }
        sns: { $ref: "#/components/schemas/SnsSubscriber" }
        paused: { type: boolean, description: "The subscription or its topic is paused, or the trigger is suspended." }
        suspended: { type: boolean, description: "The topic was renamed out of the prefixes of the token that set the trigger, that token was revoked, or the storage is a copy." }
        health: { $ref: "#/components/schemas/TriggerHealth" }
    SnsSubscriber:
      type: object
      description: |
        The queue, function or URL that an SNS subscription delivers to. Only the SNS API can change it: replacing or deleting the
        subscription's trigger is refused. The overview omits the filter policy and the dead-letter queue.
      required: [protocol, endpoint]
      properties:
        protocol: { type: string, x-extensible-enum: [sqs, lambda, http, https], description: "Test mode also accepts protocols such as `email` and `sms`." }
        endpoint: { type: string, description: "A queue's name, hidden outside the caller's prefixes, a function's ARN, or a URL without its credentials. Only admins see a URL's path and query." }
        pending_confirmation: { type: boolean }
        raw_message_delivery: { type: boolean }
        filter_policy: { type: string, description: JSON. Hidden for the `monitor` right. }
        filter_policy_scope: { type: string }
        dead_letter_queue: { type: string }
    TriggerHealth:
      type: object
      description: "`last_success_at` may be a minute behind, and for an asynchronous trigger is when a job was last accepted. `retry_at` is when a target that keeps failing is called again."
      required: [failures, lag]
      properties:
        last_success_at: { $ref: "#/components/schemas/Time" }
        last_error_at: { $ref: "#/components/schemas/Time" }
        last_error: { type: string, description: Absent for the `monitor` right. }
        failures: { type: integer, format: int64, description: Failed calls since the last success. Retries count only once the trigger has slowed down. }
        retry_at: { $ref: "#/components/schemas/Time" }
        dropped: { type: integer, format: int64, description: Messages that were neither delivered nor dead-lettered. }
        last_drop_at: { $ref: "#/components/schemas/Time" }
        last_drop_reason: { type: string }
        duplicates: { type: integer, format: int64, description: Forwarded messages that the destination suppressed as duplicates. }
        destination_error: { type: string, description: Why a forward's destination or an SNS subscriber's queue accepts no messages now. }
        dead_letter_queue_error: { type: string, description: Why the queue of an SNS subscriber's RedrivePolicy accepts no messages now. }
        lag: { type: number, format: double, description: "Age of the oldest deliverable message, in seconds." }
        jobs: { $ref: "#/components/schemas/TriggerJobs" }
    TriggerJobs:
      type: object
      description: The jobs of an asynchronous trigger. Absent for other triggers, and in the response to a PUT of the trigger.
      required: [running, concurrency, job_timeout]
      properties:
        running: { type: integer, format: int64, description: "Jobs that are neither settled nor timed out. The list of pending messages shows each one's age and deadline." }
        concurrency: { type: integer, format: int64, description: The trigger's limit on running jobs. }
        job_timeout: { type: number, format: double, description: Seconds after which an unsettled job is retried. }
    TriggerList:
      type: object
      examples:
        - {triggers: []}
      required: [triggers]
      properties:
        triggers: { type: array, items: { $ref: "#/components/schemas/Trigger" } }
        next_cursor: { type: string }
    TopicChange:
      type: object
      description: Exactly one property must be given.
      examples:
        - {update: {retention: {age: 86400}}}
      additionalProperties: false
      properties:
        purge: { type: boolean, description: Also counts the messages that deleting the topic would drop. }
        truncate: { $ref: "#/components/schemas/TruncateRequest" }
        update: { $ref: "#/components/schemas/TopicPatch" }
    TopicEffect:
      type: object
      examples:
        - {stored: 12, bytes: 4800, delayed: 0, unread: {billing: 3}}
      required: [stored, bytes, delayed]
      properties:
        stored: { type: integer, format: int64, description: Stored messages that would be dropped. An update counts only those that the current settings keep. }
        bytes: { type: integer, format: int64, description: The size of their bodies. }
        delayed: { type: integer, format: int64, description: Delayed messages that would be dropped. }
        more: { type: boolean, description: There were too many messages to count them all. }
        compacts: { type: boolean, description: "The update starts or extends compaction by key, so `stored` and `bytes` are upper bounds." }
        unread: { type: object, additionalProperties: { type: integer, format: int64 }, description: "By subscription, the unfinished messages that a new retention would drop. Those that its filter excludes do not count." }
        unfinished: { type: boolean, description: "A new retention would drop messages that a subscription or reader group has not finished, or any message of a topic that has neither." }
    SubscriptionChange:
      type: object
      description: Exactly one property must be given.
      examples:
        - {seek: {to: earliest}}
      additionalProperties: false
      properties:
        purge: { type: boolean, description: Also counts the messages that deleting the subscription would leave unfinished. }
        seek: { $ref: "#/components/schemas/SeekRequest" }
    SubscriptionEffect:
      type: object
      examples:
        - {skipped: 12, in_flight: 2, delayed: 1, remaining: 30}
      required: [skipped, in_flight, delayed, remaining]
      properties:
        skipped: { type: integer, format: int64, description: Unfinished messages that would be skipped. }
        in_flight: { type: integer, format: int64, description: The skipped messages that are claimed. }
        delayed: { type: integer, format: int64, description: The skipped messages that are waiting for a retry. }
        remaining: { type: integer, format: int64, description: "Messages that the subscription would have afterwards, including those that it replays." }
        upper_bound: { type: boolean, description: Some messages were counted without being examined. }
        deletes: { type: boolean, description: "The purge of an SQS queue would delete the messages from the topic, which exists only for the queue." }
        topic_delayed: { type: integer, format: int64, description: The delayed messages that it would delete too. }
        topic_delayed_more: { type: boolean, description: There are more of those than were counted. }
    RedriveEffect:
      type: object
      examples:
        - {messages: 64, unmatched: 3, skipped: 0}
      required: [messages, unmatched, skipped]
      properties:
        messages: { type: integer, format: int64, description: Messages that would be moved or discarded. }
        unmatched: { type: integer, format: int64, description: Messages that the filter does not select. }
        skipped: { type: integer, format: int64, description: Messages that could not be moved or discarded. }
        reason: { type: string, description: Why the last of them would be skipped. }
        up_to: { type: string, description: "Marks the end of what is counted, for the next pages and for the redrive. Absent with `filter.ids`." }
        next_cursor: { type: string }
    Dependent:
      type: object
      examples:
        - {kind: dead_letter_source, topic: orders, name: billing}
      required: [kind, name]
      properties:
        kind: { type: string, description: "`link`, `schedule`, `subscription`, `trigger` or `reader_group`; for a subscription of another topic, `dead_letter_source`, `result_source`, `completion_source`, `forward` or `sns_subscription`. More may be added." }
        name: { type: string, description: A trigger has the name of its subscription. }
        topic: { type: string, description: The topic of a subscription that sends messages to this one. }
        suspended: { type: boolean, description: "It was set by a token whose prefixes no longer cover a topic's name. For a subscription, this refers to its dead-letter, result or completion topic." }
    DependentList:
      type: object
      examples:
        - {dependents: [{kind: link, name: current}]}
      required: [dependents]
      properties:
        dependents: { type: array, items: { $ref: "#/components/schemas/Dependent" } }
        incomplete: { type: boolean, description: Damaged records kept some topics from being searched. }
    DeadLetterSource:
      type: object
      examples:
        - {topic: orders, subscription: billing}
      required: [topic, subscription]
      properties:
        topic: { type: string }
        subscription: { type: string }
    DeadLetterSourceList:
      type: object
      examples:
        - {sources: [{topic: orders, subscription: billing}]}
      required: [sources]
      properties:
        sources: { type: array, items: { $ref: "#/components/schemas/DeadLetterSource" } }
        next_cursor: { type: string }
    SeekRequest:
      type: object
      examples:
        - {to: '2026-12-21T12:00:00.000Z', skip_unfinished: true}
      required: [to]
      additionalProperties: false
      properties:
        to: { $ref: "#/components/schemas/Position" }
        skip_unfinished: { type: boolean, description: Give up the unfinished messages before the position. A dry run counts them with or without it. }
    ClaimRequest:
      type: object
      examples:
        - {max_messages: 100, wait: 20}
      additionalProperties: false
      properties:
        max_messages: { type: [integer, "null"], minimum: 1, maximum: 10000, description: Maximum number of messages to return. Defaults to 10. }
        max_bytes: { type: [integer, "null"], format: int64, minimum: 1, maximum: 33554432, description: Maximum total size of the bodies. Defaults to 4194304. A single larger message is still delivered. }
        wait: { type: [number, "null"], format: double, minimum: 0, maximum: 20, description: Seconds to wait for the first message. Defaults to 0. }
        visibility_timeout: { type: [number, "null"], format: double, minimum: 1, maximum: 43200, description: "Defaults to the subscription's." }
        deliver: { type: [string, "null"], enum: [inline, reference, auto, "", null], description: "Defaults to `inline`. `reference` requests presigned URLs instead of bodies, and `auto` only for an uploaded body that exceeds both `max_bytes` and 4 MiB." }
        ack: { type: [array, "null"], maxItems: 100, items: { type: string }, description: Receipts of messages to acknowledge. }
    MessageList:
      type: object
      examples:
        - {messages: [{id: f3mnexn90qbfrxs3-0, key: c42, body: '{"order": 17}', headers: {kind: new}, created_at: '2026-12-21T12:00:00.000Z',
              visible_at: '2026-12-21T12:00:00.000Z'}, {delayed_id: 1797854400000-v7f3g8j0g93jjtjb-0, body: later, size: 5,
              created_at: '2026-12-21T12:00:00.000Z', visible_at: '2026-12-21T12:10:00.000Z'}]}
      required: [messages]
      properties:
        messages: { type: array, items: { $ref: "#/components/schemas/Message" } }
        examined: { type: integer, format: int64, description: Messages that a search has compared for this page. }
        next_cursor: { type: string }
    ClaimAnswer:
      type: object
      examples:
        - {messages: [{id: f3mnexn90qbfrxs3-0, key: c42, body: '{"order": 17}', headers: {kind: new}, created_at: '2026-12-21T12:00:00.000Z',
              visible_at: '2026-12-21T12:00:00.000Z', attempt: 1, receipt: AXjpV3apBdb8dyPFts1SNVzfw63cnsIAAQ, claim_expires_at: '2026-12-21T12:01:00.000Z'}]}
      required: [messages]
      properties:
        messages: { type: array, items: { $ref: "#/components/schemas/ClaimedMessage" } }
        next_cursor: { type: string, description: Not used by claims. }
        acked: { type: array, items: { $ref: "#/components/schemas/ReceiptResult" }, description: "Results of `ack`, one for each receipt, in order." }
        end: { type: boolean, description: "The topic is sealed, and the subscription has finished all of its messages. Such a claim does not wait." }
        paused: { type: boolean, description: "The subscription or its topic is paused." }
        more: { type: boolean, description: "The response is empty because the request reached a limit on its work, such as skipping filtered or blocked messages, or because delayed messages are about to become available. Claim again immediately." }
    DelayedList:
      type: object
      examples:
        - {messages: [{delayed_id: 1797854400000-v7f3g8j0g93jjtjb-0, body: later, size: 5, created_at: '2026-12-21T12:00:00.000Z',
              visible_at: '2026-12-21T12:10:00.000Z'}]}
      required: [messages]
      properties:
        messages: { type: array, items: { $ref: "#/components/schemas/Message" } }
        next_cursor: { type: string }
    RecordList:
      type: object
      examples:
        - {records: [{id: f3mnexn90qbfrxs3-0, key: c42, body: '{"order": 17}', headers: {kind: new}, created_at: '2026-12-21T12:00:00.000Z',
              visible_at: '2026-12-21T12:00:00.000Z'}], next_offset: 1, end_of_segment: false, successors: []}
      required: [records, next_offset, end_of_segment, successors]
      properties:
        records: { type: array, items: { $ref: "#/components/schemas/Message" } }
        next_offset: { $ref: "#/components/schemas/Offset" }
        end_of_segment: { type: boolean, description: "The end of a sealed segment was reached; continue with its successors." }
        successors: { type: array, items: { $ref: "#/components/schemas/Id" } }
        dropped: { type: integer, format: int64, description: "The number of messages, starting at the requested offset, that truncation, a purge or retention has dropped." }
        history: { type: string, description: "An opaque value that identifies the messages before `next_offset`. Keep it with the offset, and send both, so that a restore or a failover is detected. On a data folder and on PostgreSQL." }
        primary_changed: { type: boolean, description: "The storage was restored, has failed over or has restarted since the request's `history` was issued. There are no records. If `next_offset` is below the requested offset, the messages in between were lost. After a failover, new messages get their IDs." }
    Message:
      type: object
      description: |
        A message has an id, or a delayed_id while it is delayed. Instead of a body there may be a reference, if a claim
        asked for it, or an error if the body cannot be read.
      examples:
        - {id: f3mnexn90qbfrxs3-0, key: c42, body: '{"order": 17}', headers: {kind: new}, created_at: '2026-12-21T12:00:00.000Z',
          visible_at: '2026-12-21T12:00:00.000Z'}
      properties:
        id: { $ref: "#/components/schemas/MessageId" }
        delayed_id: { $ref: "#/components/schemas/DelayedId" }
        sqs_message_id: { type: string, description: "The `MessageId` that SQS clients see. Set if the topic is an SQS queue and the request has `body_bytes`." }
        version: { type: string, description: "Identifies the state of a delayed message, for the `if_version` of an edit." }
        key: { $ref: "#/components/schemas/Key" }
        key_base64: { $ref: "#/components/schemas/KeyBase64" }
        body: { type: string }
        body_base64: { $ref: "#/components/schemas/BodyBase64" }
        reference: { $ref: "#/components/schemas/Reference" }
        size: { type: integer, format: int64, description: "Size of a delayed message's body, which is omitted above 8388608 bytes, and on Lambda if it does not fit in a response. Also the full size of a truncated body." }
        truncated: { type: boolean, description: "The body is longer than the request's `body_bytes`, so only its beginning is included." }
        headers: { $ref: "#/components/schemas/HeaderValues" }
        dedup_id: { $ref: "#/components/schemas/DedupId" }
        named: { type: boolean, description: "The `dedup_id` is the name of a replacement, so no forward drops the message as a duplicate." }
        attempt: { type: integer, format: int64, minimum: 1, description: Only in claims. }
        last_attempt: { type: boolean, description: Only in claims. }
        run_alone: { type: boolean, description: Only in claims. }
        receipt: { type: string, description: Only in claims. }
        created_at: { $ref: "#/components/schemas/Time" }
        visible_at: { $ref: "#/components/schemas/Time" }
        expires_at: { $ref: "#/components/schemas/Time" }
        claim_expires_at: { $ref: "#/components/schemas/Time" }
        error: { $ref: "#/components/schemas/Error" }
    ClaimedMessage:
      type: object
      description: A message with its receipt. Instead of a body there may be a reference, or an error if the body cannot be read.
      required: [id, attempt, receipt, created_at, visible_at, claim_expires_at]
      properties:
        id: { $ref: "#/components/schemas/MessageId" }
        key: { $ref: "#/components/schemas/Key" }
        key_base64: { $ref: "#/components/schemas/KeyBase64" }
        body: { type: string }
        body_base64: { $ref: "#/components/schemas/BodyBase64" }
        reference: { $ref: "#/components/schemas/Reference" }
        headers: { $ref: "#/components/schemas/HeaderValues" }
        dedup_id: { $ref: "#/components/schemas/DedupId" }
        named: { type: boolean, description: "The `dedup_id` is the name of a replacement, so no forward drops the message as a duplicate." }
        attempt: { type: integer, format: int64, minimum: 1, description: "Number of this delivery, from 1." }
        last_attempt: { type: boolean, description: "This is the last delivery that `max_deliveries` allows. If it fails, the message is dead-lettered." }
        run_alone: { type: boolean, description: "This last delivery follows an expired claim, so the message may have crashed a worker. Run it with no other job in the process, and first release the messages that have not started, without counting their delivery." }
        receipt: { type: string, description: "Acknowledges, releases or extends the message." }
        created_at: { $ref: "#/components/schemas/Time" }
        visible_at: { $ref: "#/components/schemas/Time" }
        expires_at: { $ref: "#/components/schemas/Time" }
        claim_expires_at: { $ref: "#/components/schemas/Time" }
        error: { $ref: "#/components/schemas/Error" }
    Reference:
      type: object
      required: [url, offset, length, expires_at, format]
      properties:
        url: { type: string }
        headers: { $ref: "#/components/schemas/HeaderValues" }
        offset: { type: integer, format: int64, minimum: 0 }
        length: { type: integer, format: int64, minimum: 0 }
        checksum: { $ref: "#/components/schemas/Checksum" }
        expires_at: { $ref: "#/components/schemas/Time" }
        format: { type: string, enum: [payload, batch], description: "With `payload`, the bytes are the body. With `batch`, they are an encoded batch, and `record` is the message's index in it." }
        record: { type: integer, format: int64, minimum: 0 }
    ReceiptsRequest:
      type: object
      examples:
        - {receipts: [AXjpV3apBdb8dyPFts1SNVzfw63cnsIAAQ]}
      required: [receipts]
      additionalProperties: false
      properties:
        receipts: { $ref: "#/components/schemas/Receipts" }
        results:
          type: array
          items: { $ref: "#/components/schemas/ResultIn" }
          description: Each result is appended to the subscription's result topic in the transaction that acknowledges its job.
        progress: { type: array, items: { $ref: "#/components/schemas/JobProgress" }, description: "The last progress of some of the receipts' jobs, in a job queue. A failure to store it does not fail the ack." }
    ResultIn:
      type: object
      description: "The result of a job, with at most one of `body`, `body_base64` and `object`."
      required: [receipt]
      additionalProperties: false
      properties:
        receipt: { type: string, description: "One of the request's receipts. It must name one message." }
        body: { type: string }
        body_base64: { type: string }
        object: { type: string, description: "An object that was uploaded through `extend`." }
        size: { type: integer, format: int64, description: "If set, it must match the object, as must `checksum`." }
        checksum: { type: string }
        headers: { type: object, additionalProperties: { type: string } }
    Receipts: { type: array, minItems: 1, maxItems: 10000, items: { type: string } }
    ReleaseRequest:
      type: object
      examples:
        - {receipts: [AXjpV3apBdb8dyPFts1SNVzfw63cnsIAAQ], delay: 5, reason: the mail server does not respond}
      required: [receipts]
      additionalProperties: false
      properties:
        receipts: { $ref: "#/components/schemas/Receipts" }
        delay: { type: [number, "null"], format: double, minimum: 0, maximum: 31622400, description: "Seconds, up to 366 days. Defaults to the subscription's backoff." }
        count_delivery: { type: [boolean, "null"], description: "Whether this delivery counts towards max_deliveries. Defaults to true. To postpone a message, send false with a `delay` and the reason `postponed by the handler`, which the diagnosis does not count as a failure." }
        reason: { type: string, maxLength: 256 }
        dead_letter: { type: boolean, description: Move the messages to the dead-letter topic now. }
        stack_trace:
          type: string
          maxLength: 4096
          description: >-
            At most 4,096 bytes. The messages that this release moves to the dead-letter topic keep it
            in the header `spillway-dead-letter-stack-trace`. It is not stored with messages that will be retried.
    ExtendRequest:
      type: object
      description: "With `upload`, the request is a step of the upload of a large result. It needs one receipt, whose claim is live, or whose job has stored a result of the same size in the last 24 hours."
      examples:
        - {receipts: [AXjpV3apBdb8dyPFts1SNVzfw63cnsIAAQ], visibility_timeout: 60}
      required: [receipts]
      additionalProperties: false
      properties:
        receipts: { $ref: "#/components/schemas/Receipts" }
        visibility_timeout: { type: number, format: double, minimum: 1, maximum: 43200, description: "Seconds from now. It is required unless `references`, `upload`, `message`, `progress` or `check` is set. Without it, the claims stay as they are." }
        count_delivery: { type: boolean, description: "Whether the expiry of these claims will count as a delivery. A worker that begins to stop sends `false` for its running jobs, so that being killed costs them no attempt. If it is omitted, the last choice stays. It cannot be combined with `message`, `references`, `start` or `upload`." }
        references: { type: boolean, description: "Return a fresh URL for the body of each message whose claim is live. There may then be at most 100 receipts, and each must name one message. A body in the metadata store has no URL." }
        start: { type: string, maxLength: 128, description: "A random token that starts jobs, and needs `visibility_timeout`. Each receipt must name one message. It fails with `claim_lost` unless its claim is live and nobody has started it with another token. Otherwise the result has the receipt that replaces it. Repeating the request with the same token is safe." }
        upload: { $ref: "#/components/schemas/UploadsRequest" }
        message: { type: boolean, description: "Return the message itself, with its body or a reference to it. There must be one receipt, whose claim is live." }
        progress: { type: array, items: { $ref: "#/components/schemas/JobProgress" }, description: "The latest progress of some of the receipts' jobs, in a job queue." }
        overdue: { type: boolean, description: "Report that the handlers of these messages have ignored their timeout, and still run. The subscription has the problem `handler_overdue` until the claims end. Each receipt must name one message. It can be combined only with `visibility_timeout`, which it needs, and `progress`." }
        check: { type: boolean, description: "Only ask which of the receipts' jobs are cancelled. It changes nothing, does not verify the claims, and cannot be combined with other fields." }
    JobProgress:
      type: object
      required: [receipt, value]
      additionalProperties: false
      properties:
        receipt: { type: string, description: One of the request's receipts. }
        value: { description: "Any JSON value but null, of at most 1024 bytes without white space. The job's next attempt gets it in the header `spillway-progress`." }
    PollId: { type: string, pattern: "^[A-Za-z0-9_-]{1,64}$", examples: [5f1c9a7e03b2d864] }
    EndPollResult:
      type: object
      examples:
        - {ended: true}
      required: [ended]
      properties:
        ended: { type: boolean, description: "`false` if the claim has not arrived yet, has finished, or is at another server." }
    ReceiptsAnswer:
      type: object
      examples:
        - {results: [{ok: true}, {error: {code: claim_lost, message: 'the message was claimed again, released or dead-lettered',
                retryable: false}}]}
      required: [results]
      properties:
        results: { type: array, items: { $ref: "#/components/schemas/ReceiptResult" } }
        upload: { $ref: "#/components/schemas/UploadsAnswer" }
    ReceiptResult:
      type: object
      properties:
        ok: { type: boolean, description: "`true`, or absent if there is an error." }
        error: { $ref: "#/components/schemas/Error" }
        reference: { $ref: "#/components/schemas/Reference" }
        receipt: { type: string, description: "With `start`, the receipt that settles or extends the message from now on." }
        message: { $ref: "#/components/schemas/Message" }
        cancelled: { type: boolean, description: "With `ok`, in the response to an extension: the job was cancelled, so its handler should stop. Keep extending the claim until it has, and then acknowledge it." }
    DelayedPatch:
      type: object
      description: Omitted fields are left unchanged; at least one change is required.
      examples:
        - {delay: 60}
      additionalProperties: false
      properties:
        body: { type: [string, "null"] }
        body_base64: { $ref: "#/components/schemas/BodyBase64" }
        headers: { $ref: "#/components/schemas/Headers" }
        delay: { type: [number, "null"], format: double, minimum: 0, maximum: 31622400, description: "Seconds from the message's creation, up to the topic's max_delay. 0 means now. Any other delay must end in the future, and before the message expires." }
        deliver_at: { $ref: "#/components/schemas/DeliverAt" }
        if_version: { type: string, minLength: 1, description: "The `version` that was read. The edit fails with `precondition_failed` if the message has changed since." }
    FollowRequest:
      type: object
      examples:
        - {start: latest}
      additionalProperties: false
      properties:
        start: { $ref: "#/components/schemas/Position" }
        cursor: { type: [string, "null"] }
        finished: { type: [array, "null"], items: { $ref: "#/components/schemas/Id" } }
        histories: { type: [object, "null"], additionalProperties: { type: string }, description: "The last `history` of each finished segment. A segment whose end was read before a failover is returned again." }
    SegmentGrant:
      type: object
      required: [segment, epoch, offset]
      properties:
        segment: { $ref: "#/components/schemas/Id" }
        epoch: { type: integer, format: int64, description: The epoch of the lease; 0 without a group. }
        offset: { $ref: "#/components/schemas/Offset" }
        closed: { type: boolean, description: "The segment gets no more messages; read it to its end." }
        history: { type: string, description: "The `history` of this offset. A reader that keeps its own offset also keeps its own history." }
    FollowAnswer:
      type: object
      examples:
        - {topic_id: v7f3g8j0g93jjtjb, segments: [{segment: f3mnexn90qbfrxs3, epoch: 0, offset: 17}], cursor: v7f3g8j0g93jjtjb.LQEA, sealed: false}
      required: [topic_id, segments, cursor, sealed]
      properties:
        topic_id: { $ref: "#/components/schemas/Id" }
        segments: { type: array, items: { $ref: "#/components/schemas/SegmentGrant" }, description: "All segments that may be read now, with their starting offsets." }
        cursor: { type: string }
        sealed: { type: boolean, description: "The topic is sealed, and all of it was read." }
    SegmentOffset:
      type: object
      required: [segment, offset]
      additionalProperties: false
      properties:
        segment: { $ref: "#/components/schemas/Id" }
        offset: { $ref: "#/components/schemas/Offset" }
        history: { type: [string, "null"], description: "The `history` that came with the offset, if any." }
    PollRequest:
      type: object
      examples:
        - {topic_id: v7f3g8j0g93jjtjb, segments: [{segment: f3mnexn90qbfrxs3, offset: 17}], wait: 20}
      required: [topic_id, segments]
      additionalProperties: false
      properties:
        topic_id: { $ref: "#/components/schemas/Id" }
        segments: { type: array, minItems: 1, maxItems: 10000, items: { $ref: "#/components/schemas/SegmentOffset" } }
        wait: { type: [number, "null"], format: double, minimum: 0, maximum: 20, description: Seconds to wait for the first message. Defaults to 0. }
    SegmentNews:
      type: object
      required: [segment]
      properties:
        segment: { $ref: "#/components/schemas/Id" }
        end: { $ref: "#/components/schemas/Offset" }
        closed: { type: boolean, description: "The segment gets no more messages; read it to its end." }
        primary_changed: { type: boolean, description: "The `history` is from before a restore, failover or restart of the storage; read the segment to learn where to continue." }
    PollAnswer:
      type: object
      examples:
        - {segments: [{segment: f3mnexn90qbfrxs3, end: 20}]}
      required: [segments]
      properties:
        segments: { type: array, items: { $ref: "#/components/schemas/SegmentNews" } }
    JoinRequest:
      type: object
      examples:
        - {member: web1-x7k2, start: earliest}
      required: [member]
      additionalProperties: false
      properties:
        member: { type: string, description: "A name that no other member has ever used, except in a retry of this request. It follows the rules for topic names." }
        lease: { type: [number, "null"], format: double, minimum: 1, maximum: 3600, description: Seconds without contact after which the member is replaced. Defaults to 10. }
        start: { $ref: "#/components/schemas/Position" }
    Checkpoint:
      type: object
      required: [segment, epoch, offset]
      additionalProperties: false
      properties:
        segment: { $ref: "#/components/schemas/Id" }
        epoch: { type: integer, format: int64, description: The epoch of the lease. }
        offset: { $ref: "#/components/schemas/Offset" }
        dropped_before:
          type: [integer, "null"]
          format: int64
          minimum: 0
          description: The offset of the last read that reported dropped messages, plus their number. The group counts them.
        history: { type: [string, "null"], description: "The `history` that came with the offset, if any." }
    CheckpointRequest:
      type: object
      examples:
        - {topic_id: v7f3g8j0g93jjtjb, member: web1-x7k2, epoch: 1, positions: [{segment: f3mnexn90qbfrxs3, epoch: 1, offset: 20}]}
      required: [topic_id, member, epoch]
      additionalProperties: false
      properties:
        topic_id: { $ref: "#/components/schemas/Id" }
        member: { $ref: "#/components/schemas/Name" }
        epoch: { type: integer, format: int64, description: "The member's epoch, from the response to join." }
        positions: { type: [array, "null"], items: { $ref: "#/components/schemas/Checkpoint" } }
    HeartbeatRequest:
      type: object
      examples:
        - {topic_id: v7f3g8j0g93jjtjb, member: web1-x7k2, epoch: 1, release: [{segment: f3mnexn90qbfrxs3, epoch: 1, offset: 20}]}
      required: [topic_id, member, epoch]
      additionalProperties: false
      properties:
        topic_id: { $ref: "#/components/schemas/Id" }
        member: { $ref: "#/components/schemas/Name" }
        epoch: { type: integer, format: int64, description: "The member's epoch, from the response to join." }
        positions: { type: [array, "null"], items: { $ref: "#/components/schemas/Checkpoint" } }
        release: { type: [array, "null"], items: { $ref: "#/components/schemas/Checkpoint" }, description: The final checkpoints of segments to release. }
        expired: { type: [object, "null"], additionalProperties: { type: string }, description: "For each member believed dead, the `beat` that the caller has seen unchanged for that member's whole lease period, measured by the caller's monotonic clock. The member is removed if its beat still has this value." }
        history: { type: [string, "null"], description: "The `history` of the last assignment. With it, a group that is missing after a restore or a failover is `fenced` instead of `group_not_found`." }
    GroupMember:
      type: object
      required: [member, beat, lease, seen_at, segments]
      properties:
        member: { $ref: "#/components/schemas/Name" }
        beat: { type: string, description: Changes with each request from the member. }
        lease: { type: number, format: double }
        seen_at: { $ref: "#/components/schemas/Time" }
        segments: { type: integer, format: int64 }
        expired: { type: boolean, description: "Set in a group's status if the member has sent no request for longer than its lease. It stays listed until another member removes it." }
    Assignment:
      type: object
      examples:
        - {topic_id: v7f3g8j0g93jjtjb, epoch: 1, segments: [{segment: f3mnexn90qbfrxs3, epoch: 1, offset: 17}], share: 1, sealed: false,
            members: [{member: web1-x7k2, beat: 9f3c51d2a07be648, lease: 10, seen_at: '2026-12-21T12:00:00.000Z', segments: 1}]}
      required: [topic_id, epoch, segments, share, members, sealed]
      properties:
        topic_id: { $ref: "#/components/schemas/Id" }
        epoch: { type: integer, format: int64, description: The member's epoch. }
        segments: { type: array, items: { $ref: "#/components/schemas/SegmentGrant" }, description: "All segments that the member holds, with their checkpoints." }
        share: { type: integer, format: int64, description: How many segments the member should hold. }
        members: { type: array, items: { $ref: "#/components/schemas/GroupMember" } }
        sealed: { type: boolean, description: "The topic is sealed, and all of it was read." }
        history: { type: string, description: "An opaque value for the next heartbeat. On a data folder and on PostgreSQL." }
    GroupSegment:
      type: object
      required: [segment, offset, end]
      properties:
        segment: { $ref: "#/components/schemas/Id" }
        member: { $ref: "#/components/schemas/Name" }
        offset: { $ref: "#/components/schemas/Offset" }
        end: { $ref: "#/components/schemas/Offset" }
        waiting: { type: boolean, description: "Older segments have to be finished first." }
    ReaderGroup:
      type: object
      examples:
        - {name: index, topic: orders, created_at: '2026-12-21T12:00:00.000Z', lag: 3, sealed: false,
            segments: [{segment: f3mnexn90qbfrxs3, member: web1-x7k2, offset: 17, end: 20}],
            members: [{member: web1-x7k2, beat: 9f3c51d2a07be648, lease: 10, seen_at: '2026-12-21T12:00:00.000Z', segments: 1}]}
      required: [name, topic, created_at, members, segments, lag, sealed]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        topic: { $ref: "#/components/schemas/Name" }
        created_at: { $ref: "#/components/schemas/Time" }
        members: { type: array, items: { $ref: "#/components/schemas/GroupMember" } }
        max_latency: { type: number, format: double, description: "Absent unless set; the default is 900." }
        dismissed: { type: boolean, description: "Only in the response to a dismissal. It is false if there was nothing to dismiss." }
        segments: { type: array, items: { $ref: "#/components/schemas/GroupSegment" }, description: "The unfinished segments, oldest first." }
        lag: { type: integer, format: int64, description: The number of messages after the checkpoints of these segments. }
        partial: { type: boolean, description: "More segments follow." }
        dropped_unread: { type: integer, format: int64, description: "Messages that truncation, a purge or retention dropped before the checkpoints had passed them." }
        removed_segments: { type: integer, format: int64, description: "Segments that retention removed before the group had finished them. Their messages are not counted." }
        sealed: { type: boolean, description: "The topic is sealed, and all of it was read." }
    ReaderGroupPatch:
      type: object
      description: Omitted fields are left unchanged.
      additionalProperties: false
      examples:
        - {max_latency: 93600}
      properties:
        max_latency: { type: [number, "null"], format: double, minimum: 0, maximum: 31622400, description: "Seconds that a message may take from becoming due until a checkpoint has passed it, at least 5; 0 means the default of 900. Only the diagnosis uses it." }
    ReaderGroupEntry:
      type: object
      required: [name, created_at]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        created_at: { $ref: "#/components/schemas/Time" }
    ScheduleConfig:
      type: object
      description: Set either cron or interval.
      examples:
        - {cron: 0 9 * * MON-FRI, zone: Europe/Berlin, message: {body: report}}
      additionalProperties: false
      properties:
        cron: { type: [string, "null"], description: "Minute, hour, day of month, month and day of week." }
        zone: { type: [string, "null"], description: The IANA time zone of cron; by default UTC. }
        interval: { type: [number, "null"], format: double, minimum: 1, maximum: 31622400, description: "In seconds, counted from this request." }
        message: { $ref: "#/components/schemas/ScheduledMessageIn" }
    ScheduledMessageIn:
      type: [object, "null"]
      description: At most 8 KiB when encoded. It gets the headers spillway-schedule and spillway-scheduled-at.
      additionalProperties: false
      properties:
        key: { $ref: "#/components/schemas/Key" }
        key_base64: { $ref: "#/components/schemas/KeyBase64" }
        body: { type: [string, "null"] }
        body_base64: { $ref: "#/components/schemas/BodyBase64" }
        headers: { $ref: "#/components/schemas/Headers" }
        ttl: { $ref: "#/components/schemas/Ttl" }
    ScheduledMessage:
      type: object
      description: Key and body are in base64 if they are not UTF-8. The `monitor` right sees only `ttl`.
      properties:
        key: { type: string }
        key_base64: { type: string }
        body: { type: string }
        body_base64: { type: string }
        headers: { type: object, additionalProperties: { type: string } }
        ttl: { type: number, format: double }
    Schedule:
      type: object
      examples:
        - {name: daily, topic: orders, cron: 0 9 * * MON-FRI, zone: Europe/Berlin, message: {body: report},
            created_at: '2026-12-21T12:00:00.000Z', next_at: '2026-12-22T08:00:00.000Z'}
      required: [name, topic, message, created_at]
      properties:
        name: { type: string }
        topic: { type: string }
        cron: { type: string }
        zone: { type: string }
        interval: { type: number, format: double }
        message: { $ref: "#/components/schemas/ScheduledMessage" }
        created_at: { $ref: "#/components/schemas/Time" }
        next_at: { $ref: "#/components/schemas/Time" }
        last_at: { $ref: "#/components/schemas/Time" }
        last_error: { type: string, description: Why the topic rejected the latest occurrence. }
        suspended: { type: boolean, description: The topic was renamed out of the prefixes of the token that set the schedule. }
    ScheduleList:
      type: object
      examples:
        - {schedules: [{name: beat, topic: orders, interval: 900, message: {}, created_at: '2026-12-21T12:00:00.000Z'}]}
      required: [schedules]
      properties:
        schedules: { type: array, items: { $ref: "#/components/schemas/Schedule" } }
        next_cursor: { type: string }
    ReaderGroupList:
      type: object
      examples:
        - {groups: [{name: index, created_at: '2026-12-21T12:00:00.000Z'}]}
      required: [groups]
      properties:
        groups: { type: array, items: { $ref: "#/components/schemas/ReaderGroupEntry" } }
        next_cursor: { type: string }
    Notice:
      type: object
      description: |
        An attribute of an SQS queue or an SNS topic that is stored, but has no effect. Unlike a problem, a notice says nothing
        about the health of a subscription, and no metric counts it.
      examples:
        - {code: policy_not_enforced, message: "The access policy is stored, but denies nothing."}
      required: [code, message]
      properties:
        code: { type: string, description: "One of `policy_not_enforced`, `not_encrypted` and `monitoring_ignored`. Later versions may add others." }
        message: { type: string }
    Problem:
      type: object
      description: |
        A reason why a subscription does not deliver messages, or is about to lose some. `message` is the message that
        causes the problem, if a single one does. `since` is when the problem began, if that is known.
      examples:
        - {code: paused, severity: warning, cause: The subscription is paused., action: Resume the subscription., messages: 12,
          command: spillway subscription resume orders billing}
      required: [code, severity, cause, action]
      properties:
        code:
          type: string
          description: |
            One of `paused`, `no_consumer`, `in_flight_limit`, `key_blocked`, `backoff`, `dead_letter_unusable`, `result_topic_unusable`, `completion_topic_unusable`,
            `trigger_failing`, `jobs_timing_out`, `unreadable`, `retention`, `wrong_clock`, `dropped`, `dead_letters`, `falling_behind`, `unconfirmed`, `consumer_silent`,
            `backlog_full`, `backlog_nearly_full`, `rate_limited`, `cursor_ahead`, `retention_held`, `job_interrupted`, `backfill_interrupted`, `key_held`, `message_held` and `handler_overdue`.
            In the overview, the row of a topic can also have `group_behind`, `group_dropped`, `retention_kept` and `schedule_failing`. Later versions may add others.
        severity: { type: string, x-extensible-enum: [error, warning, info], description: "`error` if messages are lost, or late until somebody acts; `warning` if they are dead-lettered, at risk, or late for now; `info` for an explanation that does no harm by itself." }
        cause: { type: string, description: "What is wrong, as text for people. It never quotes a message." }
        action: { type: string, description: "What to do about it, as text for people." }
        command: { type: string, description: A command line that performs or begins the action. }
        messages: { type: integer, format: int64, description: "The number of affected messages, if it is known." }
        since: { $ref: "#/components/schemas/Time" }
        message: { $ref: "#/components/schemas/PendingMessage" }
        detail: { type: string, description: "The last error of a failing trigger, or the most common reason of dead letters. Absent for the `monitor` right." }
        group: { type: string, description: "The reader group that has the problem `group_behind` or `group_dropped`." }
        holds_dead_letters: { type: boolean, description: "Set on `no_consumer` if the messages are dead letters, which wait for an operator rather than a consumer." }
    DismissRequest:
      type: object
      additionalProperties: false
      examples:
        - {code: dropped}
      required: [code]
      properties:
        code: { type: string, enum: [dropped, dead_letters, cursor_ahead], description: The problem to dismiss. }
    GroupDismissRequest:
      type: object
      additionalProperties: false
      examples:
        - {code: group_dropped}
      required: [code]
      properties:
        code: { type: string, enum: [group_dropped], description: The problem to dismiss. }
    ConsumerStatus:
      type: object
      description: |
        A consumer of a subscription. `last_seen_at` is when it last polled, acknowledged, released or extended, and is absent
        for a trigger. Requests to other servers may take 15 seconds to appear, or 5 minutes on AWS.
      required: [name, in_flight, expired]
      properties:
        name: { type: string, description: "Hidden from a token whose prefixes cover only a link to the topic, and not the subscription's name." }
        last_seen_at: { $ref: "#/components/schemas/Time" }
        in_flight: { type: integer, format: int64, description: "The messages that it holds. Single messages that several consumers claimed in one write count for none of them." }
        expired: { type: integer, format: int64, description: "The messages whose claim it let expire, until they are claimed again." }
        silent: { type: boolean, description: "It holds messages, but has sent no request for minutes." }
    JobQueueConfig:
      type: object
      description: |
        The settings of the jobs' topic and of its subscription `workers`. Omitted ones take a job queue's defaults at its creation, and
        are not compared with those of a queue that exists.
      examples:
        - {subscription: {max_in_flight_per_key: 2}}
      additionalProperties: false
      properties:
        topic: { $ref: "#/components/schemas/TopicConfig" }
        subscription: { $ref: "#/components/schemas/SubscriptionConfig" }
        backfill: { $ref: "#/components/schemas/BackfillConfig" }
    BackfillConfig:
      type: object
      description: Makes the queue a backfill, and identifies its fixed list of jobs.
      required: [jobs, checksum]
      additionalProperties: false
      properties:
        jobs: { type: integer, format: int64, minimum: 0, description: The length of the list. }
        checksum: { type: string, description: Any text that changes with the list. }
        retry_of: { type: string, description: The backfill whose failures these jobs are. Its result and completion topics are then used. }
    JobQueue:
      type: object
      examples:
        - {name: videos, subscription: workers, result_topic: videos.results, dead_letter_topic: videos.dead, completion_topic: videos.done,
          created_at: '2026-12-21T12:00:00.000Z'}
      required: [name, subscription, created_at]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        subscription: { $ref: "#/components/schemas/Name" }
        result_topic: { type: string }
        dead_letter_topic: { type: string }
        completion_topic: { type: string }
        backfill: { type: boolean, description: The queue is a backfill. }
        retry_of: { type: string, description: The backfill whose failures this one retries. }
        created_at: { $ref: "#/components/schemas/Time" }
        difference:
          type: string
          description: Says which of the named settings are not in force, and why. Without `needs_update`, it is also in the header `Spillway-Warning`.
        needs_update:
          type: boolean
          description: The same request to `createJobQueue` would apply or note a setting. If that is forbidden, use the queue as it is, and report `difference`.
    JobQueueStatus:
      type: object
      description: The counts from `not_sent` to `removed` add up to `jobs`, unless the subscription was deleted.
      examples:
        - {name: videos, subscription: workers, result_topic: videos.results, dead_letter_topic: videos.dead, completion_topic: videos.done,
          created_at: '2026-12-21T12:00:00.000Z', state: open, jobs: 9, not_sent: 0, waiting: 2, running: 1, succeeded: 5, dead_lettered: 0,
          cancelled: 1, removed: 0}
      required: [name, subscription, created_at, state, jobs, not_sent, waiting, running, succeeded, dead_lettered, removed]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        subscription: { $ref: "#/components/schemas/Name" }
        result_topic: { type: string }
        dead_letter_topic: { type: string }
        completion_topic: { type: string }
        backfill: { type: boolean, description: The queue is a backfill. }
        retry_of: { type: string, description: The backfill whose failures this one retries. }
        created_at: { $ref: "#/components/schemas/Time" }
        state:
          type: string
          x-extensible-enum: [open, sending, running, finished, cancelling, cancelled, removing, subscription_deleted]
          description: |
            - `open`: it accepts jobs.
            - `sending`: a backfill whose jobs are not all stored yet.
            - `running`: sealed, with unfinished jobs.
            - `finished`: sealed, and all jobs have ended.
            - `cancelling`, `cancelled`: a cancelled backfill, before and after its end is announced.
            - `removing`: a removal was interrupted.
            - `subscription_deleted`: it is no longer known which jobs have finished.
        paused: { type: boolean, description: The subscription or its topic is paused. }
        ended_at: { $ref: "#/components/schemas/Time" }
        round: { type: integer, format: int64, description: "The round that has ended. It is above 1 after a seek, and the totals then cover only that round." }
        jobs: { type: integer, format: int64 }
        not_sent: { type: integer, format: int64, description: The jobs of a backfill's list that are not stored yet. }
        waiting: { type: integer, format: int64, description: Includes the jobs that are delayed or wait for a retry. }
        waiting_more: { type: boolean, description: "The count of delayed jobs has reached its limit, so `waiting` and `jobs` are lower bounds." }
        running: { type: integer, format: int64 }
        succeeded: { type: integer, format: int64 }
        dead_lettered: { type: integer, format: int64 }
        cancelled: { type: integer, format: int64, description: Absent if there are none. }
        removed: { type: integer, format: int64, description: As in `Totals`. }
        finish_rate: { $ref: "#/components/schemas/FinishRate" }
        time_left: { $ref: "#/components/schemas/TimeLeft" }
        retries:
          type: array
          description: The backfill that has retried the failures, the retry of that, and so on.
          items: { $ref: "#/components/schemas/BackfillRetry" }
        failures: { $ref: "#/components/schemas/JobFailures" }
        problems: { type: array, items: { $ref: "#/components/schemas/Problem" } }
    BackfillRetry:
      type: object
      description: The fields are as in the `JobQueueStatus` of the retry.
      required: [name, state, jobs, succeeded, dead_lettered]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        state: { type: string }
        jobs: { type: integer, format: int64 }
        succeeded: { type: integer, format: int64 }
        dead_lettered: { type: integer, format: int64 }
    JobFailures:
      type: object
      description: |
        The jobs whose latest outcome is a failure are the dead letters in `topic` that come from `source_topic`. That is the queue itself,
        or the last retry that has taken over all failures before it. Absent if the caller may not see `topic`.
      required: [jobs, topic, source_topic]
      properties:
        jobs: { type: integer, format: int64 }
        topic: { $ref: "#/components/schemas/Name" }
        source_topic: { $ref: "#/components/schemas/Name" }
    JobQueuePart:
      type: object
      description: The job queue to which a topic belongs.
      required: [name, part]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        part: { type: string, x-extensible-enum: [jobs, results, dead, done], description: "One of `jobs`, `results`, `dead` and `done`." }
        backfill: { type: boolean }
    JobQueueSummary:
      type: object
      description: The fields are as in `JobQueueStatus`. Only a backfill has `jobs` and `not_sent`.
      required: [state]
      properties:
        state: { type: string }
        backfill: { type: boolean }
        jobs: { type: integer, format: int64 }
        not_sent: { type: integer, format: int64 }
        retried: { type: boolean, description: Another backfill has taken over the failures. }
    FinishRate:
      type: number
      format: double
      description: >-
        Messages finished per second. Present only if the subscription has a completion topic or its topic is sealed, while consumers
        are working, and once they have finished a few messages since the first request for its status.
    TimeLeft:
      type: number
      format: double
      description: >-
        Seconds that the unfinished messages take at the `finish_rate` of the subscription's status, and absent without that. It includes
        the jobs that a backfill has yet to send, but no delayed messages.
    JobWait:
      type: object
      examples:
        - {jobs: [{id: f3mnexn90qbfrxs3-0, job: {state: cancelled, key: customer-7, message_id: f3mnexn90qbfrxs3-0}}], retry_after: 1.5}
      required: [jobs]
      properties:
        jobs:
          type: array
          description: The jobs that are no longer pending, or as many of them as fit into about 1 MiB.
          items: { $ref: "#/components/schemas/EndedJob" }
        more: { type: boolean, description: "The response is full, so other jobs may have ended too." }
        retry_after: { type: number, format: double, description: "How many seconds to pause before asking for the other jobs again." }
    EndedJob:
      type: object
      description: The state of a job, or an error that concerns only its ID.
      required: [id]
      properties:
        id: { type: string, description: The ID in the request. }
        job: { $ref: "#/components/schemas/JobResult" }
        error: { $ref: "#/components/schemas/Error" }
    JobResult:
      type: object
      examples:
        - {state: pending, phase: running, key: customer-7, attempts: 1, progress: {percent: 40}, message_id: f3mnexn90qbfrxs3-0}
      required: [state]
      properties:
        state:
          type: string
          description: |
            `pending` while the job is delayed, waiting or running; `succeeded`; `dead_lettered`; `cancelled`; or `removed` by a purge, a seek or
            its expiry. A subscription that is no job queue has `succeeded` only with a result, and `finished` if no result can be found.
        phase: { type: string, description: "Of a pending job: `delayed`, `queued`, `running`, or `retrying` between a failed attempt and the next." }
        key: { $ref: "#/components/schemas/Key" }
        key_base64: { $ref: "#/components/schemas/KeyBase64" }
        attempts: { type: integer, format: int64, description: "The deliveries since the job's send or latest redrive, including one that is running." }
        reason: { type: string, description: "Why the job was dead-lettered, or why the last attempt of a pending job failed. Of a removed job: `purged`, `skipped` or `expired`, if that is known." }
        progress: { description: The last JSON value that a handler has reported. }
        due_at: { $ref: "#/components/schemas/Time" }
        submitted_at: { $ref: "#/components/schemas/Time" }
        started_at: { $ref: "#/components/schemas/Time" }
        ended_at: { $ref: "#/components/schemas/Time" }
        message_id: { type: string, description: "The ID of the job's current message. A delayed job has none until it is due, and a retry changes it." }
        dead_letter: { $ref: "#/components/schemas/DeadLetterLocation" }
        result: { $ref: "#/components/schemas/Message" }
        detail: { type: string, description: Why a job that has ended has no result. The wording may change. }
    CancelResult:
      type: object
      examples:
        - {cancelled: true, running: true, state: cancelled}
      required: [cancelled, state]
      properties:
        cancelled: { type: boolean, description: "`false` if the cancel came too late, because the job had ended in another way. It is `true` for a repeat." }
        running: { type: boolean, description: "A worker holds the cancelled job, so its handler may not have stopped yet." }
        state: { type: string, description: "The job's state afterwards, as in `JobResult`." }
    RetryResult:
      type: object
      examples:
        - {retried: true, state: pending}
      required: [retried, state]
      properties:
        retried: { type: boolean, description: Whether this request has redriven the job. }
        state: { type: string, description: "The job's state afterwards, as in `JobResult`." }
    MessageStatus:
      type: object
      description: Where one message stands in a subscription.
      examples:
        - {id: f3mnexn90qbfrxs3-0, state: waiting, attempts: 3, reason: the mail server does not respond, next_attempt_at: '2026-12-21T12:05:00.000Z'}
      required: [id, state]
      properties:
        id: { type: string, description: "The message's current ID, or its delayed ID if it has had no other." }
        state:
          type: string
          x-extensible-enum: [ready, in_flight, waiting, finished, filtered, not_stored]
          description: |
            - `ready`: not delivered yet.
            - `in_flight`: claimed until `claim_expires_at`.
            - `waiting`: delayed, or waiting for a retry, until `next_attempt_at`.
            - `finished`: acknowledged, skipped, dead-lettered, or before the subscription's start. `outcome` says more.
            - `filtered`: does not match the subscription's current filter, or was redriven to another subscription.
            - `not_stored`: expired or dropped, whether or not it had been finished; or the ID is from another topic.
        attempts: { type: integer, format: int64, description: "The deliveries, including one that is in flight. Those of a finished message need `result_lookup`." }
        reason: { type: string, description: Why the last finished attempt failed. Absent for the `monitor` right. }
        behind: { type: string, description: "The ID of the earlier message of the same key for which a message in flight waits in its consumer. Its own handler has not started." }
        overdue: { type: boolean, description: "The consumer has reported that the message's handler ignores its timeout." }
        claim_expires_at: { $ref: "#/components/schemas/Time" }
        in_flight_for: { $ref: "#/components/schemas/InFlightSeconds" }
        next_attempt_at: { $ref: "#/components/schemas/Time" }
        consumer: { type: string, description: "The consumer that holds the message or let its claim expire, if that is known." }
        outcome:
          type: string
          x-extensible-enum: [acknowledged, dead_lettered, cancelled, removed, unknown]
          description: |
            How the message was finished. Absent in the other states.
            - `acknowledged`: by a consumer, or by an operator who skipped it.
            - `dead_lettered`: moved to the dead-letter topic. `reason` is that of the dead letter.
            - `cancelled`: a cancelled job of a job queue.
            - `removed`: a job of a job queue that was purged, skipped by a seek, or has expired.
            - `unknown`: no dead letter was found, but an ack is not certain. For example, dead letters have been removed, or the
              subscription has changed since the message was sent.
        outcome_detail: { type: string, description: "Why the outcome is `unknown` or `removed`. The text is for people, and its wording may change." }
        dead_letter: { $ref: "#/components/schemas/DeadLetterLocation" }
    DeadLetterLocation:
      type: object
      description: Where a dead letter is. It may have been redriven or discarded since. Absent if the caller may not see its topic.
      required: [topic, id, moved_at]
      properties:
        topic: { type: string }
        id: { $ref: "#/components/schemas/MessageId" }
        moved_at: { $ref: "#/components/schemas/Time" }
    PendingMessage:
      type: object
      description: |
        A message that a subscription has not finished. `claim_expires_at` is set while it is in flight. `next_attempt_at`
        is when a waiting message can be claimed again. The key, the reason and the progress are absent for the `monitor` right.
      required: [id, state, attempts]
      properties:
        id: { $ref: "#/components/schemas/MessageId" }
        job_id: { type: string, description: "The ID that the job's send returned, if that is another one." }
        key: { $ref: "#/components/schemas/Key" }
        key_base64: { $ref: "#/components/schemas/KeyBase64" }
        state: { type: string, x-extensible-enum: [ready, in_flight, waiting], description: "One of `ready` (not delivered yet), `in_flight` and `waiting` (for a retry)." }
        attempts: { type: integer, format: int64, description: "The deliveries so far, including one that is in flight." }
        reason: { type: string, description: Why the last finished attempt failed. }
        visible_at: { $ref: "#/components/schemas/Time" }
        claim_expires_at: { $ref: "#/components/schemas/Time" }
        in_flight_for: { $ref: "#/components/schemas/InFlightSeconds" }
        next_attempt_at: { $ref: "#/components/schemas/Time" }
        consumer: { type: string, description: "The consumer that holds the message or let its claim expire, if that is known." }
        behind: { type: string, description: "The ID of the earlier message of the same key for which a message in flight waits in its consumer. Its own handler has not started." }
        overdue: { type: boolean, description: "The consumer has reported that the message's handler ignores its timeout." }
        progress: { description: "The last JSON value that a job's handler has reported. Only a listing has it." }
    InFlightSeconds:
      type: number
      format: double
      description: >-
        How long a message has been in flight at least, in seconds; absent if that is 0. The time continues when a claim is
        extended, or released uncounted and claimed again. It restarts after a failed delivery.
    PendingList:
      type: object
      examples:
        - {messages: [{id: f3mnexn90qbfrxs3-0, key: c42, state: waiting, attempts: 3, reason: the mail server does not respond,
              visible_at: '2026-12-21T12:00:00.000Z', next_attempt_at: '2026-12-21T12:05:00.000Z'}]}
      required: [messages]
      properties:
        messages: { type: array, items: { $ref: "#/components/schemas/PendingMessage" } }
        next_cursor: { type: string }
    PendingRequest:
      type: object
      description: Either `ids` or `all` selects the messages.
      examples:
        - {action: retry, all: true}
        - {action: skip, ids: [f3mnexn90qbfrxs3-0], dry_run: true}
      required: [action]
      additionalProperties: false
      properties:
        action:
          type: string
          enum: [release, retry, skip, dead_letter]
          description: |
            `release` ends the claim on messages in flight, and `retry` ends the backoff of waiting messages, so that they
            can be claimed at once. `skip` finishes messages as if they had been acknowledged. `dead_letter` moves them to
            the dead-letter topic; it fails with `invalid_argument` if the subscription has none, and with `conflict` if
            that topic accepts no messages.
        ids: { type: array, maxItems: 1000, items: { type: string }, description: "IDs of messages, or in a job queue also of jobs." }
        all: { type: boolean, description: Select every message to which the action applies. }
        cursor: { type: string, description: The `next_cursor` of the previous response to a request with `all`. }
        state: { type: string, enum: [in_flight, waiting], description: Only messages in this state. }
        reason: { type: string, maxLength: 256, description: "Recorded with dead letters. Defaults to the reason of the last failure, or else `operator`." }
        dry_run: { type: boolean, description: "Count the messages, and change nothing." }
    PendingResult:
      type: object
      examples:
        - {changed: 1, unchanged: [{id: f3mnexn90qbfrxs3-4, reason: the message is already finished}]}
      required: [changed]
      properties:
        changed: { type: integer, format: int64, description: Messages to which the action was applied. }
        unchanged: { type: array, items: { $ref: "#/components/schemas/UnchangedMessage" }, description: The given IDs to which the action did not apply. }
        next_cursor: { type: string, description: Set if a request with `all` has to be continued. }
    UnchangedMessage:
      type: object
      required: [id, reason]
      properties:
        id: { type: string, description: The ID as the request has it. }
        reason: { type: string }
    DeadLetterList:
      type: object
      examples:
        - {subscription: redrive, examined: 1, messages: [{id: f3mnexn90qbfrxs3-0, key: c42, body: '{"order": 17}',
              headers: {spillway-dead-letter-reason: max_deliveries, spillway-dead-letter-source-topic: orders},
              created_at: '2026-12-21T12:00:00.000Z', visible_at: '2026-12-21T12:00:00.000Z'}]}
      required: [messages, examined]
      properties:
        subscription: { type: string, description: "The subscription whose position was used, if the topic has one." }
        messages: { type: array, items: { $ref: "#/components/schemas/Message" } }
        examined: { type: integer, format: int64, description: Messages that the request has compared with its filter. }
        next_cursor: { type: string }
    DeadLetterReasons:
      type: object
      examples:
        - {examined: 12, reasons: [{reason: max_deliveries, messages: 12, first_at: '2026-12-21T12:00:00.000Z', last_at: '2026-12-21T12:40:00.000Z'}]}
      required: [reasons, examined]
      properties:
        subscription: { type: string, description: "The subscription whose position was used, if the topic has one." }
        reasons: { type: array, items: { $ref: "#/components/schemas/DeadLetterReason" }, description: "Up to 100 reasons, the most frequent first. Messages that were produced directly to the topic have an empty reason." }
        examined: { type: integer, format: int64, description: Messages that the request has read. }
        next_cursor: { type: string, description: Set if messages remain to be counted. }
    DeadLetterReason:
      type: object
      description: "`first_at` and `last_at` are when the first and the last message with this reason were dead-lettered."
      required: [reason, messages, first_at, last_at]
      properties:
        reason: { type: string }
        messages: { type: integer, format: int64 }
        first_at: { $ref: "#/components/schemas/Time" }
        last_at: { $ref: "#/components/schemas/Time" }
    Overview:
      type: object
      examples:
        - rows:
            - {topic: orders, subscription: billing, paused: true, ready: 12, in_flight: 0, delayed: 0, oldest_age: 95.2, stored: 40,
              topic_delayed: 0, dead_letter_topic: orders.dead, dead_letters: 3, produce_rate: 0.5, finish_rate: 0,
              problems: [{code: paused, severity: warning, cause: The subscription is paused., action: Resume the subscription.}],
              checked_at: '2026-12-21T12:00:00.000Z', age: 1.5}
          totals: {topics: 1, unchecked: 0, subscriptions: 1, with_problems: 1, ready: 12, in_flight: 0, delayed: 0, produce_rate: 0.5,
            finish_rate: 0, age: 1.5}
      required: [rows, totals]
      properties:
        rows: { type: array, items: { $ref: "#/components/schemas/OverviewRow" } }
        totals: { $ref: "#/components/schemas/OverviewTotals" }
        problems:
          type: array
          items: { $ref: "#/components/schemas/Problem" }
          description: |
            The problems that belong to no subscription: `certificate_invalid`, `certificate_expiring`, `disk_full`, `disk_nearly_full`, `work_overdue`, `gate_closed`, `gate_waiting`, `deliveries_held`, `reload_failed`, `failover_loss` for each topic, those of
            the continuous backup: `backup_behind`, `backup_foreign`, `backup_conflict`, `backup_incomplete` and `backup_cleanup_failing`, and those of
            the outboxes: `outbox_unavailable`, `outbox_stopped`, `outbox_stalled`, `outbox_rejected`, `outbox_repeats` and `outbox_outdated`.
            Only the first page has them, whatever `search` and `filter` select. With `topic`, it has only `gate_closed`, `gate_waiting` and `deliveries_held`.
            A token with prefixes sees only the sizes, losses and triggers of
            its topics, and no names of the storage. It sees the problems of the outboxes only if those may send to its topics, and then without the database's name, `messages` and `detail`.
        next_cursor: { type: string }
    OverviewRow:
      type: object
      description: |
        A subscription, or a topic that has none. `checked_at` is when the row was read. If the last check failed, `error`
        is set, and the other fields are those of the check before it.
        The row of a job queue also stands for its other topics, unless those have problems or subscriptions of their own.
      required: [topic, ready, in_flight, delayed, stored, topic_delayed, checked_at, age]
      properties:
        topic: { $ref: "#/components/schemas/Name" }
        subscription: { $ref: "#/components/schemas/Name" }
        queue: { type: boolean, description: The subscription is the SQS queue with the topic's name. }
        sns: { $ref: "#/components/schemas/SnsSubscriber" }
        sns_topic: { type: boolean, description: The SNS API has created the topic. }
        link: { type: boolean, description: "`topic` is a link that leads out of the prefixes of the caller's token." }
        job_queue: { $ref: "#/components/schemas/JobQueueSummary" }
        paused: { type: boolean }
        problems: { type: array, items: { $ref: "#/components/schemas/Problem" }, description: "As in the subscription's status, but without `message` and `detail`." }
        notices: { type: array, items: { $ref: "#/components/schemas/Notice" }, description: Those of the topic. }
        ready: { type: integer, format: int64 }
        ready_is_upper_bound: { type: boolean }
        in_flight: { type: integer, format: int64 }
        delayed: { type: integer, format: int64, description: Messages that wait after a failed delivery. }
        oldest_age: { type: number, format: double, description: "Age of the oldest unacknowledged message, in seconds." }
        stored: { type: integer, format: int64, description: Messages that the topic keeps. }
        topic_delayed: { type: integer, format: int64, description: Messages of the topic that are not visible yet. }
        topic_delayed_more: { type: boolean, description: "That count has reached its limit, so there may be more." }
        dead_letter_topic: { $ref: "#/components/schemas/Name" }
        dead_letters: { type: integer, format: int64, description: "The subscription's unfinished messages in the dead-letter topic. Absent if that topic has not been checked, or if the caller may not see it." }
        dead_letters_is_upper_bound: { type: boolean, description: There were too many to check the source of each. }
        produce_rate: { type: number, format: double, description: Messages per second that entered the topic between checks about 10 seconds or more apart. }
        finish_rate: { type: number, format: double, description: Messages per second that left the subscription between checks about 10 seconds or more apart. }
        time_left: { $ref: "#/components/schemas/TimeLeft" }
        checked_at: { $ref: "#/components/schemas/Time" }
        age: { type: number, format: double, description: Seconds since `checked_at`. }
        error: { $ref: "#/components/schemas/Error" }
    OverviewTotals:
      type: object
      description: The sums over all pages of the rows that match the request.
      required: [topics, unchecked, subscriptions, with_problems, ready, in_flight, delayed, produce_rate, finish_rate, age]
      properties:
        topics: { type: integer, format: int64 }
        unchecked: { type: integer, format: int64, description: "Topics that have not been read completely yet, so that their rows are missing." }
        more_topics: { type: boolean, description: Not all topic names have been listed yet. }
        subscriptions: { type: integer, format: int64 }
        with_problems: { type: integer, format: int64, description: Subscriptions that have at least one problem. }
        ready: { type: integer, format: int64 }
        in_flight: { type: integer, format: int64 }
        delayed: { type: integer, format: int64 }
        produce_rate: { type: number, format: double, description: Messages per second. Each topic counts once. }
        finish_rate: { type: number, format: double, description: Messages per second. }
        age: { type: number, format: double, description: "The largest age of a row, in seconds." }
    ServerList:
      type: object
      examples:
        - ownership: {state: "on"}
          servers:
            - {id: 5f0c2a9e41d7b386, version: v1.0.0, address: "http://10.0.0.5:8080", load: 840, leader: true, self: true,
               ownership: {state: "on"}, segments: [{topic: orders, id: 0123456789abcdef}]}
      required: [ownership, servers]
      properties:
        ownership: { $ref: "#/components/schemas/Ownership" }
        servers: { type: array, items: { $ref: "#/components/schemas/Server" } }
        deletion_gate:
          type: string
          description: |
            The state of the gate that guards deletions from the bucket: `open`, `waiting` or `closed`. It is absent for
            storage without a bucket, if the state cannot be read, and on Lambda until the compactor's first run.
        setup: { $ref: "#/components/schemas/Setup" }
        topic_check: { $ref: "#/components/schemas/TopicCheck" }
    Setup:
      type: object
      description: |
        The settings of the responding server that the production checklist asks about. For Lambda
        functions, only the two defaults apply.
      required: [test_mode, loopback, tls, limited_credentials, continuous_backup, default_retention, default_backlog_limit]
      properties:
        test_mode: { type: boolean, description: Whether the server keeps all data in memory. }
        loopback: { type: boolean, description: Whether only the server's own machine can connect. }
        tls: { type: boolean, description: Whether the server itself terminates TLS. }
        public_url: { type: string, description: "The setting `public-url`, if there is one." }
        base_url: { type: string, description: The beginning of the URLs that the server gives to this caller. }
        limited_credentials: { type: boolean, description: Whether a token or key has less than the right `admin` for all topics. }
        continuous_backup: { type: boolean, description: Whether the server is configured to back up its data folder to a bucket. }
        default_retention: { type: boolean, description: Whether new topics get a retention. }
        default_backlog_limit: { type: boolean, description: Whether new topics get a backlog limit. }
    TopicCheck:
      type: object
      description: |
        The topics without a retention or a backlog limit, and the subscriptions without a dead-letter topic. Sealed topics need
        neither setting, and a retention by size replaces a backlog limit. A dead-letter topic needs only a retention. Its
        subscriptions, and SNS subscribers, need no dead-letter topic.
      required: [checked, no_retention, no_backlog_limit, no_dead_letter_topic]
      properties:
        checked: { type: integer, format: int64, description: The number of topics that were read. }
        unreadable: { type: integer, format: int64, description: How many of them have a damaged record. }
        timed_out: { type: boolean, description: Whether the server stopped before the last topic. }
        scoped: { type: boolean, description: Whether the caller may see only some topics. }
        no_retention: { $ref: "#/components/schemas/MissingSetting" }
        no_backlog_limit: { $ref: "#/components/schemas/MissingSetting" }
        no_dead_letter_topic: { $ref: "#/components/schemas/MissingSetting" }
    MissingSetting:
      type: object
      required: [count]
      properties:
        count: { type: integer, format: int64, description: The number of topics or subscriptions that lack the setting. }
        examples: { type: array, items: { type: string }, description: "The first ten, as `TOPIC` or `TOPIC/SUBSCRIPTION`." }
    Ownership:
      type: object
      required: [state]
      properties:
        state:
          type: string
          description: |
            `on` if the server takes part in topic ownership. Otherwise the reason why it does not: `embedded`, `lambda`,
            `disabled`, `no_address`, or `unreachable` from the responding server, which includes being too slow.
        message: { type: string, description: Explains any state but `on` to a person. }
    Server:
      type: object
      required: [id, version, load, leader, self, ownership, segments]
      properties:
        id: { type: string, description: Identifies one run of the server. }
        version: { type: string }
        address: { type: string, description: The URL at which other servers call this one. }
        load: { type: number, description: The requests per second that the server receives from clients for segments. }
        leader: { type: boolean, description: Whether the server runs the background tasks. }
        self: { type: boolean, description: Whether this is the responding server. }
        ownership: { $ref: "#/components/schemas/Ownership" }
        segments:
          type: array
          items: { $ref: "#/components/schemas/OwnedSegment" }
          description: The open segments of the busy topics that the server owns, and its share of each topic that is spread.
    OwnedSegment:
      type: object
      required: [topic, id]
      properties:
        topic: { type: string }
        id: { type: string }
    Identity:
      type: object
      examples:
        - {authentication: token, name: prometheus, rights: [metrics], operations: [getIdentity, health, metrics, ready]}
      required: [authentication, rights, operations]
      properties:
        authentication:
          type: string
          description: |
            `token` if the caller has sent a bearer token. `none` if the server has no tokens and permits everything.
            `iam` on AWS, where API Gateway authorizes each request: the server cannot see the caller's permissions there,
            and reports all rights. At a function URL, a caller that depends on grants gets the operations that they permit,
            and the weakest right that includes those.
        name: { type: string, description: "The name of the caller's token, or the caller's ARN at a function URL." }
        rights: { type: array, items: { type: string }, description: "Any of `send`, `produce`, `consume`, `read`, `monitor`, `operate`, `metrics` and `admin`. If there are `grants`, this and `prefixes` describe only a part of them." }
        prefixes: { type: array, items: { type: string }, description: The rights apply only to names that begin with one of these prefixes. }
        operations: { type: array, items: { type: string }, description: The `operationId` of each operation that the caller may use for at least some topics. }
        grants: { type: array, items: { $ref: "#/components/schemas/Grant" }, description: "All of the caller's permissions. Absent if `rights` and `prefixes` describe them." }
    Grant:
      type: object
      description: Rights on the topics that have one of the `names` or begin with one of the `prefixes`. Without either, they apply to all topics.
      examples:
        - {rights: [send], names: [emails], operations: [getTopic, produce]}
      required: [rights, operations]
      properties:
        rights: { type: array, items: { type: string } }
        prefixes: { type: array, items: { type: string } }
        names: { type: array, items: { type: string } }
        operations: { type: array, items: { type: string }, description: The `operationId` of each operation that these rights permit. }
    Health:
      type: object
      examples:
        - {status: ok}
      required: [status]
      properties: { status: { type: string, enum: [ok, ready] } }
