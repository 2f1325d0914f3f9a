// The status page. It asks its own server once a second while it can be seen, and
// shows what comes from rows and logs as text only.

const $ = (id) => document.getElementById(id);
const every = 1000, everyParked = 5000; // ms
const keep = 600; // points: ten minutes
const shortest = 2 * 60 * 1000; // what a chart spans at least, in ms

// Writing numbers for people

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const tenth = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const count = (n) => (n > 0 && n < 10 ? tenth : whole).format(n);

const rate = (n) => `${count(n)}/s`;
const unit = (n, name) => `${(n < 10 ? tenth : whole).format(n)}\u00a0${name}`;

function size(n) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let i = 0;
  // 999.5 would be rounded to "1,000", and the relay refuses a size such as "1,000 KiB".
  for (; n >= 999.5 && i < units.length - 1; i++) n /= 1024;
  return unit(n, units[i]);
}

function span(seconds) {
  if (seconds < 1) return unit(seconds * 1000, "ms");
  if (seconds < 120) return unit(seconds, "s");
  if (seconds < 7200) return unit(Math.round(seconds / 60), "min");
  return seconds < 172800 ? unit(Math.round(seconds / 3600), "h") : unit(Math.round(seconds / 86400), "days");
}

// Charts: an SVG each, drawn again every second and when its size changes

const charts = [
  { id: "events", value: (p) => p.events, text: rate, least: 10 },
  // One slow event must not flatten the line of all others, so this scale is logarithmic.
  { id: "latency", value: (p) => p.p99, lower: (p) => p.p50, now: latency, text: span, least: 0.1, decades: true },
  { id: "behind", value: (p) => p.behind, text: size, least: 64 * 1024, binary: true },
];

function element(name, attributes, text) {
  const e = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) e.setAttribute(key, value);
  if (text !== undefined) e.textContent = text;
  return e;
}

// ceiling is a round number at or above n, of which half is round, too.
function ceiling(n, binary) {
  const base = binary ? 2 ** (10 * Math.floor(Math.log2(n) / 10)) : 10 ** Math.floor(Math.log10(n));
  const steps = binary ? [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024] : [1, 2, 3, 4, 5, 6, 8, 10];
  return base * steps.find((step) => step * base >= n * 0.999);
}

// scale returns the values of the grid's lines, and how high a value is, from 0 to 1.
function scale(chart, most) {
  most = Math.max(most, chart.least);
  if (!chart.decades) {
    const top = ceiling(most, chart.binary);
    return { lines: [0, top / 2, top], height: (v) => v / top };
  }
  const all = Math.ceil(Math.log10(most) - 0.001) + 3; // decades above a millisecond
  return { lines: Array.from({ length: all + 1 }, (_, i) => 10 ** (i - 3)), height: (v) => Math.max(0, Math.log10(v) + 3) / all };
}

function draw(chart, points) {
  const plot = $(chart.id).querySelector(".plot");
  const width = plot.clientWidth, height = plot.clientHeight, now = points.at(-1).at;
  if (width === 0) return;
  const begin = now - Math.min(Math.max(now - points[0].at, shortest), keep * every);
  const seen = points.filter((p) => p.at >= begin);
  const most = Math.max(...seen.map(chart.value), 0);
  const { lines, height: share } = scale(chart, most);
  const left = 62, bottom = height - 20;
  const x = (at) => left + ((at - begin) / (now - begin)) * (width - left);
  const y = (v) => bottom - share(v) * (bottom - 8);

  const svg = element("svg", { "aria-hidden": "true", focusable: "false" });
  svg.append(...bands(seen, x, bottom), ...grid(chart, lines, y, left, width));
  svg.append(...minutes(begin, now, x, height));
  svg.append(...curves(chart, seen, x, y, bottom));
  plot.replaceChildren(svg);
  describe(chart, seen.at(-1), most, now - begin);
}

// bands are the times at which something was in the way.
function bands(seen, x, bottom) {
  const list = [];
  let from = null;
  seen.forEach((p, i) => {
    if (p.since && from === null) from = p.at - every;
    const last = i === seen.length - 1;
    if (from !== null && (!p.since || last)) {
      const to = p.since ? p.at : p.at - every;
      list.push(element("rect", { class: "unwell", x: x(from), y: 0, width: Math.max(x(to) - x(from), 1), height: bottom }));
      from = null;
    }
  });
  return list;
}

function grid(chart, lines, y, left, width) {
  return lines.flatMap((v) => [
    element("line", { class: "grid", x1: left, x2: width, y1: y(v), y2: y(v) }),
    element("text", { x: left - 8, y: y(v) + 4, "text-anchor": "end" }, v === 0 ? "0" : chart.text(v)),
  ]);
}

function minutes(begin, now, x, height) {
  const all = (now - begin) / 60000;
  const step = all <= 3 ? 1 : 2;
  const list = [element("text", { x: x(now), y: height - 3, "text-anchor": "end" }, "now")];
  for (let m = step; m < all - 0.2; m += step) {
    list.push(element("text", { x: x(now - m * 60000), y: height - 3, "text-anchor": "middle" }, `−${m} min`));
  }
  return list;
}

// curves leaves a gap where there is nothing to measure.
function curves(chart, seen, x, y, bottom) {
  const runs = [];
  let run = null;
  for (const p of seen) {
    if (chart.value(p) === null) run = null;
    else if (run && p.at - run.at(-1).at < 3 * every) run.push(p);
    else runs.push((run = [{ ...p, at: p.at - every / 2 }, p]));
  }
  const line = (run, value) => run.map((p) => `${x(p.at).toFixed(1)},${y(value(p)).toFixed(1)}`);
  return runs.flatMap((run) => {
    const upper = line(run, chart.value);
    const lower = chart.lower ? line(run, chart.lower) : [`${x(run[0].at).toFixed(1)},${bottom}`, `${x(run.at(-1).at).toFixed(1)},${bottom}`];
    const area = element("path", { class: "area", d: `M${[...upper, ...lower.toReversed()].join("L")}Z` });
    return [area, ...(chart.lower ? [upper, lower] : [upper]).map((points) => element("path", { class: "curve", d: `M${points.join("L")}` }))];
  });
}

// describe says in words what the curve shows.
function describe(chart, last, most, width) {
  const figure = $(chart.id);
  figure.querySelector(".now").textContent = chart.value(last) === null ? "–" : chart.now?.(last) ?? chart.text(chart.value(last));
  figure.querySelector(".peak").textContent = most > 0 ? `peak ${chart.text(most)} in ${span(Math.round(width / 1000))}` : "";
}

// latency is what the relay measured in the last second. Where nothing was acknowledged, both percentiles are the age
// of the oldest event that waits.
function latency(p) {
  return p.events === 0 ? `oldest ${span(p.p50)}` : `p50 ${span(p.p50)}, p99 ${span(p.p99)}`;
}

// The state in words

const said = {
  starting: "Starting", standby: "Standby", backfilling: "Backfilling", streaming: "Streaming", stopping: "Stopping", halted: "Halted",
};

// By reason: the station at which events stop, and the headline. The relay's board has the remedy.
const troubles = {
  interrupted: ["stream", "Publishing interrupted"],
  waiting: ["", "Not streaming"],
  no_takeover: ["", "Standby not ready"],
  refused: ["recorder", "Outcomes not recorded"],
  invisible: ["slot", "Commits not visible"],
  standby_slots: ["slot", "Waiting for a standby"],
  table: ["slot", "All tables wait for one"],
  slow_record: ["recorder", "Recording blocked"],
  housekeeping: ["recorder", "Recording delayed"],
  unrecorded: ["recorder", "Recording too slow"],
};
// With OUTBOX_STREAM_MODE=any, the list of consumers names the streams.
let ourStreams = [];

// By the server that doesn't answer: its station, and the headline.
const outages = { nats: ["stream", "NATS unreachable"], postgres: ["slot", "Postgres unavailable"] };

const slotAtRisk = ["slot", "The slot is about to be lost", "As a superuser, raise max_slot_wal_keep_size, so that Postgres keeps its WAL until the cause is fixed."];

const sentence = (text) => (text ? `${text[0].toUpperCase()}${text.slice(1)}.` : "");

// ownHeadlineOf returns the problem that stops all events. The relay's trouble is its text, and can end with its remedy.
const ownHeadlineOf = (s) => s.problems.find((p) => s.trouble.startsWith(p.what));

// problemsOf adds to a spare's problems those of the relay that holds the slot.
const problemsOf = (s) => [...(s.holder_problems ?? []), ...s.problems];
const blockageOf = (s) => s.holder_problems?.find((p) => p.effect === "blocks_all");
const isHolderUnchecked = (s) => s.holder_problems?.some((p) => p.kind === "not_checked");
const latenessOf = (s) => problemsOf(s).find((p) => p.kind === "late");

// headlineOf returns the problem that leads the page.
const headlineOf = (s) => blockageOf(s) ?? (s.trouble ? ownHeadlineOf(s) : latenessOf(s));

// troubleOf returns what is wrong: its station, its name and what to do; undefined: nothing is.
function troubleOf(s) {
  const [station, name] = troubles[s.reason] ?? ["window", ""];
  const advice = sentence(headlineOf(s)?.remedy);
  if (blockageOf(s)) return ["", "The active relay can't publish", advice];
  if (s.stalled) return [station, "Stalled", advice];
  if (s.state === "halted") return ["window", "Halted", advice];
  if (s.unreachable) return [...outages[s.unreachable], advice];
  if (name) return [station, name, advice];
  if (!s.trouble && latenessOf(s)) return ["", s.state === "standby" ? "The active relay is late" : "Publishing is late", advice];
  return s.wal_status === "unreserved" ? slotAtRisk : undefined;
}

// grave counts the problems that hold up some events while others flow. Parked events have their own line.
const grave = (s) => problemsOf(s).filter((p) => p.effect !== "notice" && p.kind !== "parked").length;

function fine(s, last) {
  if (problemsOf(s).some((p) => p.effect === "loses" && p.kind !== "parked")) return "Consumers may lack events, or have wrong ones";
  if (grave(s) > 0) return "Some events are not published";
  if (s.state === "starting") return "The relay is starting";
  if (s.state === "standby" && !s.holder_problems) return "Checking the active relay";
  if (isHolderUnchecked(s)) return "Can't tell whether events flow";
  if (s.state === "standby") return "Ready to take over";
  if (s.state === "stopping") return "The relay is stopping";
  if (s.state === "backfilling") return `Backfilling ${rate(last?.events ?? 0)}, ${count(s.backfill_left)} rows to go`;
  if (!last || last.events === 0) return "Idle, no events to publish";
  return `${count(last.events)} events per second${last.p50 === null ? "" : `, ${span(last.p50)} from commit to ack`}`;
}

// endangered says how much WAL waits, and how much of it Postgres keeps.
function endangered(s, since) {
  if (s.wal_held === null) return "";
  if (s.wal_status === "lost") return "Postgres has removed WAL that the slot needs.";
  const waits = `Events wait in ${size(s.behind ?? s.wal_held)} of WAL`;
  if (s.wal_safe === null) return `${waits}; Postgres keeps it without a limit, so its disk can fill up.`;
  const left = timeLeft(s.wal_safe, since);
  return `${waits}; Postgres keeps up to ${size(s.wal_held + s.wal_safe)} for the slot${left ? `, enough for about ${span(left)} more` : ""}.`;
}

const holder = (s) => s.reader && `Another relay (${s.reader}) holds the slot.${!s.trouble && troubleOf(s) ? " This one takes over if it stops." : ""}`;

// timeLeft estimates in how many seconds so many bytes of WAL are written, at the rate since the trouble began;
// 0: it is too early to tell, or takes more than a week.
function timeLeft(bytes, since) {
  const first = points.find((p) => p.at >= since && p.behind !== null), last = points.at(-1);
  if (!since || !first || last.at - first.at < 20000 || last.behind <= first.behind) return 0;
  const left = (bytes / (last.behind - first.behind)) * (last.at - first.at) / 1000;
  return left < 7 * 86400 ? left : 0;
}

function mood(s, trouble) {
  if (blockageOf(s)) return "bad";
  if (headlineOf(s)?.kind === "late") return "trouble";
  if (trouble) return s.reason === "no_takeover" || trouble[0] === "recorder" && !s.stalled ? "trouble" : "bad";
  if (grave(s) > 0 || isHolderUnchecked(s)) return "trouble";
  return s.state === "streaming" || s.state === "backfilling" ? "well" : "neutral";
}

// show puts text into an element, which is hidden if there is none.
function show(id, text) {
  $(id).textContent = text;
  $(id).hidden = !text;
}

let hasUnfolded = false; // the pipeline opens by itself only once, so that it can be closed

function showState(s, last) {
  const trouble = troubleOf(s), since = blockageOf(s) ? 0 : last?.since;
  document.body.dataset.state = mood(s, trouble);
  document.body.dataset.relay = s.state;
  const flows = last?.events > 0;
  document.body.toggleAttribute("data-flow", flows);
  $("badge").textContent = document.body.dataset.state === "bad" && !flows && s.state !== "standby" ? "Not publishing" : said[s.state];
  $("state").textContent = trouble ? trouble[1] + (since ? ` for ${span(Math.round((last.at - since) / 1000))}` : "") : fine(s, last);
  if (headlineOf(s)?.kind === "late") { // its remedy makes sense only after its cause
    show("danger", sentence(headlineOf(s).what));
    show("cause", "");
  } else {
    show("danger", s.state === "standby" ? holder(s) : trouble ? endangered(s, since) : "");
    show("cause", headlineOf(s)?.what ?? s.trouble);
  }
  showAdvice(trouble ? trouble[2] : "");
  if ((trouble || s.state === "standby") && !hasUnfolded) $("pipeline").open = hasUnfolded = true;
  for (const station of document.querySelectorAll(".rail li")) station.classList.toggle("failing", station.id === trouble?.[0]);
  announce(trouble ? trouble[1] : said[s.state]);
  document.title = `${trouble ? trouble[1] : said[s.state]} · outbox-relay`;
}

// showCounts says how many events wait. A dash stands for a number that isn't known.
function showCounts(s) {
  const rows = s.rows ?? {};
  const hedged = (n, isExact, hedge) => (Number.isFinite(n) ? `${isExact || n === 0 ? "" : hedge}${count(n)}` : "–");
  // No row shows that an event of outbox_emit waits, or any event with keep. The relay knows those that it has sent.
  const knowsMore = s.in_flight > (rows.pending ?? 0) || s.after_publish === "keep" && document.body.dataset.state === "well";
  $("pending").textContent = knowsMore ? hedged(s.in_flight, false, "at least ") : hedged(rows.pending, rows.exact, "about ");
  $("scheduled").textContent = hedged(s.scheduled, rows.exact, "about ");
  $("parked-count").textContent = hedged(rows.failed, rows.failed_exact, "at least ");
}

// markCommands returns the parts of a text, with those between backquotes as code.
const markCommands = (text) => text.split("`").map((part, i) => (i % 2 ? build("code", "", part) : part));

// showAdvice leaves an unchanged remedy alone, so that its commands can be selected and copied.
function showAdvice(text) {
  if ($("advice").textContent !== text.replaceAll("`", "")) $("advice").replaceChildren(...markCommands(text));
  $("advice").hidden = !text;
}

let listedProblems = "";

// showProblems lists the problems that neither the headline nor the parked events show. It leaves an unchanged list
// alone, so that a remedy can be selected and copied.
function showProblems(s) {
  const problems = problemsOf(s).filter((p) => p !== headlineOf(s) && p.kind !== "parked");
  if (JSON.stringify(problems) === listedProblems) return;
  listedProblems = JSON.stringify(problems);
  $("problems").replaceChildren(...problems.map((p) => build("li", p.effect, build("p", "", p.what), build("p", "remedy", ...markCommands(p.remedy)))));
  $("problems").hidden = problems.length === 0;
}

let announced = "";
function announce(text) {
  if (text === announced) return;
  announced = text;
  $("announce").textContent = text;
}

function showPipeline(s) {
  $("version").textContent = s.version;
  $("table").textContent = s.table;
  $("stream-name").textContent = s.stream === "*" ? ourStreams.join(", ") || "any stream" : s.stream;
  $("slot-value").textContent = s.wal_held === null ? "–" : size(s.wal_held);
  $("slot-note").textContent = s.wal_held === null ? "not known" : `of WAL held, ${s.wal_status}${s.wal_safe === null ? "" : `\nsafe for another ${size(s.wal_safe)}`}`;
  $("window-value").textContent = count(s.in_flight);
  $("window-note").textContent = `in flight\noldest event: ${s.oldest === null ? "–" : span(s.oldest)}`;
  $("stream-value").textContent = count(s.published);
  $("recorder-value").textContent = count(s.unrecorded);
  $("recorder-fill").style.width = `${(100 * s.unrecorded) / s.recordable}%`;
  $("recorder-note").textContent = `to record, of ${count(s.recordable)}`;
  $("slot-name").textContent = s.slot;
  $("wal-end").textContent = s.wal_end || "–";
  $("received").textContent = s.received || "–";
  $("confirmed").textContent = s.confirmed || "–";
}

// Lists

const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit", second: "2-digit" });

function setTime(e, text) {
  e.dateTime = text;
  e.textContent = day.format(new Date(text));
}

function showLog(entries) {
  for (const entry of entries) {
    $("log").querySelector(`[data-first="${entry.first}"]`)?.remove();
    const row = $("log-row").content.cloneNode(true);
    row.querySelector("li").dataset.first = entry.first;
    row.querySelector(".times").textContent = entry.count > 1 ? `· logged ${count(entry.count)} times` : "";
    const kind = row.querySelector(".kind");
    kind.textContent = (entry.level === "warn" ? "warning" : entry.level) + (entry.ended ? ", ended" : "");
    row.querySelector("li").classList.toggle("ended", entry.ended);
    kind.className = `kind ${entry.level}`;
    setTime(row.querySelector("time"), entry.at);
    const [message, ...details] = entry.text.split("\n");
    row.querySelector(".reason").textContent = message;
    row.querySelector(".details").textContent = details.join("\n");
    $("log").prepend(row);
  }
  while ($("log").children.length > 30) $("log").lastElementChild.remove();
  $("log-section").hidden = $("log").children.length === 0;
}

const rows = new Map(); // id of a parked event to its element

function showParked(list) {
  const ids = new Set(list.rows.map((row) => row.id));
  for (const [id, row] of rows) if (!ids.has(id)) removeParked(id, row);
  list.rows.forEach((row, place) => {
    const item = rows.get(row.id) ?? addParked(row);
    item.querySelector(".kind").textContent = `${row.aggregate_type} ${row.event_type}`;
    setTime(item.querySelector("time"), row.failed_at);
    item.querySelector(".attempts").textContent = row.failed_attempts > 1 ? `parked ${count(row.failed_attempts)} times` : "";
    item.querySelector(".reason").textContent = row.reason;
    item.querySelector("button").hidden = !canRetry;
    const there = $("parked").children[place];
    if (there !== item) $("parked").insertBefore(item, there ?? null);
  });
  $("retry-all").hidden = !canRetry || list.rows.length < 2;
  noteParked(list);
}

const whyNoRetry = () => (hasToken ? "This page can't retry, since the relay's Postgres role lacks the privileges." : "Read-only: without OUTBOX_HTTP_TOKEN, this page changes nothing.");

function noteParked(list) {
  const atLeast = list.exact ? "" : "at least ";
  const causes = list.failed - list.followers || list.failed; // Followers are listed only if nothing else is parked.
  const total = `${atLeast}${count(causes)}`;
  $("attention").firstElementChild.textContent = `${total} parked ${causes === 1 ? "event needs" : "events need"} a fix`;
  $("attention").hidden = list.failed === 0;
  const parts = [];
  if (causes < list.failed) parts.push(`Later events of the same aggregates wait behind these: ${atLeast}${count(list.followers)}.`);
  if (list.failed === 0) parts.push("None.");
  else if (causes > list.rows.length) parts.push(`${total} in all; the newest ${count(list.rows.length)}:`);
  if (list.failed > 0 && !canRetry) parts.push(`After the fix, run outbox-relay retry as the table's owner. ${whyNoRetry()}`);
  if (!$("retry-all").hidden) parts.unshift("Before you retry all, delete any that must never be sent.");
  $("parked-note").textContent = parts.join(" ");
  $("parked-note").hidden = parts.length === 0;
}

function addParked(row) {
  const item = $("parked-row").content.cloneNode(true).querySelector("li");
  item.querySelector(".id").textContent = row.id;
  const button = item.querySelector("button");
  button.setAttribute("aria-label", `Retry ${row.id}`);
  button.addEventListener("click", () => retry({ ids: [row.id] }, button));
  rows.set(row.id, item);
  return item;
}

// removeParked leaves the keyboard where it was: at the next row, or at the title.
function removeParked(id, row) {
  if (row.contains(document.activeElement)) {
    const next = row.nextElementSibling ?? row.previousElementSibling;
    (next?.querySelector("button") ?? $("parked-title")).focus();
  }
  row.remove();
  rows.delete(id);
}

// Retrying

const tokenKey = "outbox-relay-token";
let asking = null; // the action to repeat once there is a token

async function retry(what, button) {
  const token = sessionStorage.getItem(tokenKey);
  if (!token) return askToken(() => retry(what, button), "");
  button.disabled = true;
  try {
    const answer = await fetch("/api/retry", {
      method: "POST", cache: "no-store", credentials: "omit",
      headers: { "Authorization": `Bearer ${token}`, "Content-Type": "application/json" },
      body: JSON.stringify(what),
    });
    const body = await answer.json();
    if (answer.status === 401) {
      sessionStorage.removeItem(tokenKey);
      button.disabled = false;
      return askToken(() => retry(what, button), body.error);
    }
    say(answer.ok ? `${count(body.retried)} pending again.` : body.error);
  } catch {
    say("The relay does not answer.");
  }
  button.disabled = false;
  // Its row may have gone meanwhile, and a disabled button has no focus to hand on.
  if (document.activeElement === document.body) (button.isConnected ? button : $("parked-title")).focus();
  await lookParked();
}

function say(text) { $("retried").textContent = text; }

function askToken(action, error) {
  asking = action;
  $("ask-error").textContent = error;
  $("ask-error").hidden = !error;
  $("token").value = "";
  $("ask").showModal();
  $("token").focus();
}

$("ask-form").addEventListener("submit", (event) => {
  event.preventDefault();
  sessionStorage.setItem(tokenKey, $("token").value.trim());
  $("token").value = "";
  $("ask").close();
  asking();
});
$("ask-cancel").addEventListener("click", () => $("ask").close());
$("retry-all").addEventListener("click", () => retry({ all: true }, $("retry-all")));

// Consumers and the search

// build returns an element. Children that are strings become text.
function build(name, className, ...children) {
  const e = Object.assign(document.createElement(name), { className });
  e.append(...children);
  return e;
}

function buildConsumer(c) {
  const name = ourStreams.length > 1 ? `${c.name} of stream ${c.stream}` : c.name;
  if (c.missing) return build("li", "", build("p", "what", build("strong", "", name), " missing, its servers are down"));
  const idle = Math.max(1, Math.round((Date.now() - new Date(c.last_activity)) / 1000));
  const figures = [`${count(c.pending)} pending`, `${count(c.unacknowledged)} unacknowledged`, `${count(c.redelivered)} redelivered`];
  if (c.lag_seconds) figures.push(`${span(c.lag_seconds)} behind`);
  if (c.dead_letters) figures.push(`dead letters: ${count(c.dead_letters.count)}`, `events that wait for them: ${count(c.dead_letters.followers)}`);
  return build("li", "",
    build("p", "what", build("strong", "", name), c.last_activity ? ` active ${span(idle)} ago` : " no activity known"),
    build("p", "reason", figures.join(", ")));
}

const shownConsumers = 20;

function showConsumers(list) {
  if (!list) return;
  ourStreams = list.streams ?? [];
  const shown = (list.durable ?? []).slice(0, shownConsumers);
  $("consumers").replaceChildren(...shown.map(buildConsumer));
  let note = list.count === 0 ? "The stream has no durable consumer." : "";
  if (list.count > shown.length || !list.exact) note = `${list.exact ? "" : "At least "}${count(list.count)} in all; those with a problem, or with the largest backlog:`;
  show("consumers-note", list.error ? `Not listed: ${list.error}.` : note);
}

// tokenHeaders returns the headers of a request that shows more with the token.
function tokenHeaders() {
  const token = hasToken && sessionStorage.getItem(tokenKey);
  return token ? { "Authorization": `Bearer ${token}` } : {};
}

async function search() {
  const query = new URLSearchParams({ [$("search-by").value]: $("search-text").value.trim() });
  $("search-note").textContent = "Searching…";
  $("found").replaceChildren();
  $("reveal").hidden = true;
  try {
    const answer = await fetch(`/api/show?${query}`, { cache: "no-store", credentials: "omit", headers: tokenHeaders() });
    const body = await answer.json();
    if (answer.ok) return showFound(body);
    $("search-note").textContent = body.error;
    if (answer.status === 401) {
      sessionStorage.removeItem(tokenKey);
      askToken(search, body.error);
    }
  } catch {
    $("search-note").textContent = "The relay does not answer.";
  }
}

function showFound({ events, notes, hidden }) {
  const buildFact = (fact) => [build("dt", "", fact.label), build("dd", "", fact.text)];
  $("found").replaceChildren(...events.map((facts) => build("li", "", build("dl", "", ...facts.flatMap(buildFact)))));
  const withheld = hidden && events.length > 0;
  if (withheld && !hasToken) notes.push("Payloads and headers need OUTBOX_HTTP_TOKEN, or the show command.");
  $("search-note").textContent = [events.length ? `${events.length} found.` : "Not located.", ...notes].join(" ");
  $("reveal").hidden = !withheld || !hasToken;
}

$("search").addEventListener("submit", (event) => {
  event.preventDefault();
  search();
});
$("reveal").addEventListener("click", () => askToken(search, ""));

// The latest events

function findEvent(id) {
  [$("search-by").value, $("search-text").value] = ["id", id];
  $("search-title").focus();
  search();
}

function buildLatest(e) {
  const link = Object.assign(build("a", "", e.subject), { href: `?${new URLSearchParams({ id: e.id })}` });
  link.addEventListener("click", (event) => {
    if (event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    window.history.replaceState(null, "", link.href);
    findEvent(e.id);
  });
  const time = build("time", "");
  setTime(time, e.stored_at);
  return build("li", "", build("p", "what", build("strong", "", link), " ", time), build("p", "id", e.payload ?? e.id));
}

let listedLatest = "";

// showLatest holds the list still while the pointer or the keyboard is in it, so that a link can be chosen.
function showLatest(list) {
  $("latest-reveal").hidden = !list.hidden || !hasToken || list.events.length === 0;
  const none = list.last_sequence === 0 ? "None yet." : "The stream's last messages were consumed, or are no events.";
  show("latest-note", list.events.length === 0 ? none : "");
  const isInUse = $("latest").contains(document.activeElement) || matchMedia("(hover: hover)").matches && $("latest").matches(":hover");
  if (isInUse || JSON.stringify(list.events) === listedLatest) return;
  listedLatest = JSON.stringify(list.events);
  $("latest").replaceChildren(...list.events.map(buildLatest));
}

async function lookLatest() {
  try {
    showLatest(await ask("/api/latest", tokenHeaders()));
  } catch (error) {
    show("latest-note", `Not listed: ${error.message}.`);
    if (error.cause === 401) sessionStorage.removeItem(tokenKey);
  }
}

$("latest-reveal").addEventListener("click", () => askToken(lookLatest, ""));

// Looking

let endedEntries = "";
let points = [], logged = 0, hasToken = false, canRetry = false, server = "", answered = 0;
let hidesValues = true;

async function ask(path, headers = {}) {
  const answer = await fetch(path, { cache: "no-store", credentials: "omit", headers, signal: AbortSignal.timeout(10000) });
  const body = await answer.json();
  if (!answer.ok) throw new Error(body.error, { cause: answer.status });
  return body;
}

async function look() {
  const s = await ask(`/api/status?history=${points.at(-1)?.at ?? 0}&log=${logged}`, tokenHeaders());
  if (s.started !== server) { // another process: what it has is asked for from the beginning
    const first = server === "";
    [server, points, logged] = [s.started, [], 0];
    $("log").replaceChildren();
    if (!first) return look();
  }
  if (s.hidden !== hidesValues) { // the token changes the texts of the log
    hidesValues = s.hidden;
    logged = 0;
    return look();
  }
  points = [...points, ...s.history].slice(-keep);
  logged = s.log.at(-1)?.number ?? logged;
  if (s.log_ended.join() !== endedEntries) { // the next answer has their texts without the remedies
    endedEntries = s.log_ended.join();
    logged = 0;
  }
  hasToken = s.has_token;
  canRetry = s.can_retry;
  answered = Date.now();
  showState(s, points.at(-1));
  showCounts(s);
  showProblems(s);
  showPipeline(s);
  showLog(s.log);
  $("reasons-reveal").hidden = !hasToken || !s.hidden || !document.querySelector("main").textContent.includes('"…"');
  drawAll();
}

function drawAll() {
  if (points.length) for (const chart of charts) draw(chart, points);
}

async function lookParked() {
  try {
    showParked(await ask("/api/parked", tokenHeaders()));
  } catch (error) {
    $("parked-note").textContent = `Postgres can't be asked: ${error.message}`;
    $("parked-note").hidden = false;
  }
}

// revealReasons tries the token on a route that refuses a wrong one. The state and the parked events ignore it.
async function revealReasons() {
  const refusal = await ask("/api/latest", tokenHeaders()).catch((error) => error);
  if (refusal.cause !== 401) return lookParked();
  sessionStorage.removeItem(tokenKey);
  askToken(revealReasons, refusal.message);
}

$("reasons-reveal").addEventListener("click", () => askToken(revealReasons, ""));

function lost() {
  document.body.dataset.state = "bad";
  document.body.removeAttribute("data-flow");
  $("badge").textContent = "No answer";
  $("state").textContent = "The relay does not answer";
  show("danger", answered ? `The figures below are ${span(Math.round((Date.now() - answered) / 1000))} old.` : "");
  showAdvice("Check that it is running, and see its log.");
  show("cause", "");
  announce("The relay does not answer");
}

const pause = (ms) => new Promise((done) => setTimeout(done, ms));
const seen = () => document.hidden
  ? new Promise((done) => document.addEventListener("visibilitychange", done, { once: true })).then(seen)
  : Promise.resolve();

async function repeat(every, act) {
  for (;;) {
    await seen();
    await act();
    await pause(every);
  }
}

const resized = new ResizeObserver(drawAll);
for (const plot of document.querySelectorAll(".plot")) resized.observe(plot);
await look().catch(lost);
repeat(every, () => look().catch(lost));
repeat(everyParked, lookParked);
repeat(2 * every, lookLatest);
const linked = new URLSearchParams(location.search).get("id");
if (linked) findEvent(linked);
repeat(2 * every, () => ask("/api/consumers").then(showConsumers, () => {})); // look reports a relay that doesn't answer
