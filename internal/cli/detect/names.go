package detect

import (
	"regexp"
	"slices"
	"strings"
)

// vocabulary is a list of patterns for names, the most telling one first. A name is matched in lower case and
// without separators, so createdAt, created_at and "Created-At" are the same.
type vocabulary []*regexp.Regexp

func words(patterns ...string) (v vocabulary) {
	for _, pattern := range patterns {
		v = append(v, regexp.MustCompile("^(?:"+pattern+")$"))
	}
	return v
}

var separators = strings.NewReplacer("_", "", "-", "", " ", "")

func simplifyName(name string) string { return separators.Replace(strings.ToLower(name)) }

// rank returns the index of the first pattern that matches the name; -1 if none does.
func (v vocabulary) rank(name string) int {
	name = simplifyName(name)
	return slices.IndexFunc(v, func(pattern *regexp.Regexp) bool { return pattern.MatchString(name) })
}

func (v vocabulary) has(name string) bool { return v.rank(name) >= 0 }

// best returns the columns of these kinds whose names rank highest.
func (v vocabulary) best(columns []*column, kinds ...kind) []*column {
	for rank := range v {
		if found := filter(columns, func(c *column) bool { return c.is(kinds...) && v.rank(c.Name) == rank }); len(found) > 0 {
			return found
		}
	}
	return nil
}

// Parts of names.
const (
	noun = `(event|evt|message|msg|outbox|notification|record)`
	when = `(at|on|date|time|datetime|timestamp|ts|dt)?(utc|ms|millis|epoch)?`
	done = `(published|processed|sent|dispatched|delivered|completed?|relayed|handled|forwarded|done|emitted|produced|finished|synced|exported|acked|acknowledged)`
	// The broker's name may follow, as in sent_to_kafka.
	broker = `((to)?(bus|broker|queue|kafka|nats|rabbit(mq)?|mq))?`
)

// Names of tables.
var (
	outboxTables  = words(`.*(outbox|outgoing(message|event|envelope)).*`)
	messageTables = words(`.*(event|message|publi|queue|envelope).*`)
	// These look like an outbox, and have another purpose.
	similarTables = words(`.*(inbox|inbound|received|incoming|dead|dlq|failed|archive|history|audit|backup|jobs?$|webhook|eventstore|snapshot).*`)
)

// Names of columns.
var (
	idNames            = words(`id`, noun+`(id|uuid|guid|identifier)|uuid|guid|uid|ulid|identifier|(public|external|unique)id`)
	payloadNames       = words(noun+`?(json)?payload(json|data|bytes|text)?|`+noun+`(data|body|json|content)|serialized.*|natsbody`, `(json)?(body|content|data)(json)?`, `message|msg|value|envelope`)
	aggregateTypeNames = words(`(aggregate|agg|entity|resource)(root)?(type|name|kind)`, `aggregate|entity`)
	aggregateIDNames   = words(`(aggregate|agg|entity|resource)(root)?(id|identifier|uuid|key)`, `(partition|ordering|kafka|`+noun+`)?key`)
	eventTypeNames     = words(noun+`(type|name|kind|class)(name)?`, `type(name)?|payloadtype`, `event|kind`, `name|action|operation`)
	otherTypeNames     = words(`.*type`)
	topicNames         = words(`(nats|kafka|target|destination|`+noun+`)?topic(name)?|natssubject`, `subject|destination(name|address)?|routingkey|channel|queue(name)?`)
	headerNames        = words(`(kafka|nats|`+noun+`)?headers?(json)?`, noun+`?meta(data)?(json)?`)
	createdNames       = words(`(date|time)?(created?|creation|inserted|added)`+when, `(occur{1,2}ed|recorded|raised)`+when+`|`+noun+`?(time|timestamp|ts|date)(utc)?`)
	dueNames           = words(`(available|scheduled?|due|visible)(for|from|after)?`+when+`|(publish|deliver|send|process|run|execute)(at|after)(utc)?|notbefore|delay(ed)?until|enqueuetime`,
		`next(attempt|retry|try|run|delivery)(after)?`+when+`|retry(at|after)(utc)?`)
	givenUpNames = words(`(is)?(abandoned|discarded|dead|deadlettered|cancell?ed|failed|deleted|skipped|poisoned)` + when)
	attemptNames = words(`.*(attempt|retry|retries|tries).*`)
	counterNames = words(`.*(attempt|retry|retries|tries|error|fail).*`)
	errorNames   = words(`.*(error|failure|exception).*`)
	holdNames    = words(`lock(ed)?until`)
	expiryNames  = words(`.*(expir|deadline).*|ttl|timetolive|validuntil|deliverby|keepuntil`)
	timeNames    = words(`.*(at|on|after|until|date|time|timestamp|ts|ms|millis|epoch|utc)`)
	// These are the times of leases and of what has happened.
	neverDueNames = words(`(is|poller|worker|`+noun+`)?(lock|lease|claim|reserv|last|`+done+`).*`, `.*(locked|timeout|heartbeat|attempted|retried|updated|modified|fail|error|deleted|processing|started).*`)
	progressNames = words(`(is|was|last)?(`+done+`|processing|heartbeat|inflight).*`, `(transaction|tx|instance|poller|processor|node)id|xid|partition(no|number)?|bucket|shard`)
	// A poller or a framework maintains these. They say nothing about the event.
	bookkeepingNames = words(`.*(attempt|retry|retries|error|failed|failure|resubmi|exception|stacktrace|traceback|concurrency(stamp|token)).*|tries|rowversion|(is|last)?(lock|locked|lease|leased|claimed|acquired|reserved|updated|modified|deleted|dead|deadlettered|processing|processingstarted|worker)(by|until|id|owner|token|expires|version)?` + when)

	publishedAtNames = words(`(date|time)?`+noun+`?`+done+broker+when, `(completion|publication|dispatch|delivery)`+when)
	statusNames      = words(`(` + noun + `|publish(ing)?|publication|delivery|process(ing)?|send|dispatch|relay|sync)?(status|state)(name|code|id)?`)
	doneFlagNames    = words(`(is|was|has|hasbeen)?` + noun + `?` + done + broker + `(flag)?|issend` + broker)
	pendingFlagNames = words(`(is)?(pending|(un|not)` + done + `)|needs(publish|send|dispatch|process)(ing)?`)
)

// recipeNames are those of the columns that docs/switching.md lets a trigger fill. They replace the application's own.
var recipeNames = words(`nats(subject|body|headers)`)

func (c *column) isFromRecipe() bool { return recipeNames.has(c.Name) }

// Names of columns that become headers.
var (
	tenantNames      = words(`.*(tenant|organi[sz]ation|workspace).*`, `(org|realm|company)(id|key|code)?`)
	correlationNames = words(`.*(correlat|causation|conversation|idempot|dedup).*`, `(request|saga|initiator)id`)
	traceNames       = words(`.*(trace|tracing|baggage|telemetry).*|otel.*`, `(parent)?span(id|context)?`)
	versionNames     = words(`.*version|.*revision|schema.*`, `(aggregate|entity|stream)(sequence|seq)(number|no|nr)?`)
	routingNames     = words(`.*(routing|topic|exchange|partitionkey|orderingkey|messagegroup|replyto).*`, `priority|source|(source|response|reply|fault)address`)
	listenerNames    = words(`.*(listener|handler|subscriber|consumer|destination|transport|recipient).*`, `(target|queue|broker|sink)(name|id|type|system|service)?`)
	metadataNames    = words(`.*(metadata|header|context|carrier|attributes|properties|options).*|.*meta`)
	contentTypeNames = words(`(payload|body|data)?(content|mime|media)type`)
)

// Values of a status.
var (
	pendingValues    = words(`pending.*|new|created|scheduled|(en)?queued|ready.*|a?waiting.*|open|init(ial)?|todo|retry(ing)?|(un|not)` + done)
	publishedValues  = words(done + broker + `|succe(ss|eded|ssful)|ok`)
	failedValues     = words(`.*(fail|error).*`, `dead.*|dlq|poison(ed)?|rejected`)
	ignoredValues    = words(`cancell?ed|skipped|discarded|ignored|aborted|void(ed)?|expired|obsolete|superseded|revoked|withdrawn|suppressed|deleted`)
	inProgressValues = words(`(process|publish|send|dispatch|deliver|runn)ing|in(progress|process|flight)|locked|claimed|leased|reserved`)
)
