"""Twenty indexes of real applications, each with a statement that needs it.

The set was fixed before `ogel advise --measure` was written. Do not change it to suit a result.

The index definitions and column names follow the published schemas of Mastodon, Miniflux, PowerDNS, Synapse, Trac,
Roundcube, MediaWiki and Cal.com. The tables keep only a few columns, and their rows are generated. The statements were
written for this test, after those of the application or the purpose of the index.
"""

from __future__ import annotations

from dataclasses import dataclass

ROWS = "FROM generate_series(1, 100000) AS i"
MINUTES_AGO = "now() - (100000 - i) * interval '1 minute'"


def uniform(values: int) -> str:
    return f"(1 + floor(random() * {values}))::int"


def skewed(values: int) -> str:
    """Low numbers are much more frequent."""
    return f"(1 + floor(random() ^ 2 * {values}))::int"


SCHEMAS = {
    "mastodon": f"""
        CREATE TABLE accounts (id bigint PRIMARY KEY, username varchar NOT NULL, domain varchar);
        INSERT INTO accounts SELECT i, 'User' || i % 40000, 'Host' || i % 997 || '.example' {ROWS};
        CREATE TABLE statuses (id bigint PRIMARY KEY, account_id bigint NOT NULL, in_reply_to_id bigint,
            visibility int NOT NULL, updated_at timestamp NOT NULL, deleted_at timestamp, text text NOT NULL);
        INSERT INTO statuses SELECT i, {skewed(1000)}, CASE WHEN i % 4 = 0 THEN {uniform(100000)} END,
            {skewed(4)} - 1, {MINUTES_AGO}, CASE WHEN i % 50 = 0 THEN now() END, 'toot' {ROWS};
        CREATE TABLE statuses_tags (status_id bigint NOT NULL, tag_id bigint NOT NULL);
        INSERT INTO statuses_tags SELECT i, {skewed(5000)} {ROWS};
        CREATE TABLE tags (id bigint PRIMARY KEY, name varchar NOT NULL UNIQUE);
        INSERT INTO tags SELECT i, 'tag' || i FROM generate_series(1, 5000) AS i""",
    "miniflux": f"""
        CREATE TYPE entry_status AS ENUM ('unread', 'read', 'removed');
        CREATE TABLE feeds (id bigint PRIMARY KEY, user_id int NOT NULL, title text NOT NULL);
        INSERT INTO feeds SELECT i, 1 + i % 100, 'feed ' || i FROM generate_series(1, 2000) AS i;
        CREATE TABLE entries (id bigint PRIMARY KEY, user_id int NOT NULL, feed_id bigint NOT NULL,
            status entry_status NOT NULL, changed_at timestamptz NOT NULL, share_code text NOT NULL);
        INSERT INTO entries SELECT i, 1 + feed % 100, feed,
            CASE WHEN random() < 0.1 THEN 'unread' ELSE 'read' END::entry_status, {MINUTES_AGO},
            CASE WHEN i % 500 = 0 THEN left(md5(i::text), 12) ELSE '' END
        FROM (SELECT i, {uniform(2000)} AS feed {ROWS}) AS numbers;
        ALTER TABLE entries ADD FOREIGN KEY (feed_id) REFERENCES feeds ON DELETE CASCADE""",
    "powerdns": f"""
        CREATE TABLE records (id bigint PRIMARY KEY, domain_id int, name varchar(255), type varchar(10),
            content varchar(65535), disabled bool, ordername varchar(255));
        INSERT INTO records SELECT i, i / 3 % 500, 'h' || i / 3 || '.example', (ARRAY['A', 'AAAA', 'TXT'])[1 + i % 3],
            '192.0.2.1', i % 97 = 0, 'h' || i / 3 {ROWS}""",
    "synapse": f"""
        CREATE TABLE events (stream_ordering bigint PRIMARY KEY, room_id text NOT NULL,
            topological_ordering bigint NOT NULL, outlier bool NOT NULL, event_id text NOT NULL);
        INSERT INTO events SELECT i, '!r' || {skewed(300)}, i / 10, i % 100 = 0, '$e' || i {ROWS};
        CREATE TABLE event_push_actions (user_id text NOT NULL, room_id text NOT NULL, topological_ordering bigint,
            stream_ordering bigint, highlight smallint, thread_id text);
        INSERT INTO event_push_actions SELECT '@u' || {uniform(100)}, '!r' || {uniform(10)}, i / 10, i,
            (random() < 0.05)::int, 'main' {ROWS};
        CREATE TABLE user_ips (user_id text NOT NULL, ip text NOT NULL, last_seen bigint NOT NULL);
        INSERT INTO user_ips SELECT '@u' || {uniform(9000)}, '192.0.2.1', 1700000000000 + i * 1000 {ROWS};
        CREATE TABLE local_media_repository (media_id text, created_ts bigint, url_cache text);
        INSERT INTO local_media_repository SELECT 'm' || i, 1700000000000 + i * 1000,
            CASE WHEN i % 100 = 0 THEN 'https://example.org/' END {ROWS}""",
    "trac": f"""
        CREATE TABLE ticket (id int PRIMARY KEY, status text, summary text);
        INSERT INTO ticket SELECT i, 'new', 'ticket ' || i FROM generate_series(1, 5000) AS i;
        CREATE TABLE ticket_change (ticket int, time bigint, author text, field text);
        INSERT INTO ticket_change SELECT {uniform(5000)}, i * 1000000::bigint, 'u' || i % 50, 'comment' {ROWS}""",
    "roundcube": f"""
        CREATE TABLE session (sess_id varchar(128) PRIMARY KEY, changed timestamptz NOT NULL, ip varchar(41) NOT NULL);
        INSERT INTO session SELECT 's' || i, {MINUTES_AGO}, '192.0.2.1' {ROWS};
        CREATE TABLE cache (user_id int NOT NULL, cache_key varchar(128) NOT NULL, expires timestamptz);
        INSERT INTO cache SELECT i, 'IMAP', now() + CASE WHEN i <= 50 THEN -1 ELSE i END * interval '1 hour' {ROWS}""",
    "mediawiki": f"""
        CREATE TABLE page (page_id int PRIMARY KEY, page_namespace int NOT NULL, page_title text NOT NULL,
            UNIQUE (page_namespace, page_title));
        INSERT INTO page SELECT i, i % 2, 'Page_' || i FROM generate_series(1, 4000) AS i;
        CREATE TABLE revision (rev_id int PRIMARY KEY, rev_page int NOT NULL, rev_actor int NOT NULL,
            rev_timestamp timestamptz NOT NULL, rev_len int);
        INSERT INTO revision SELECT i, {uniform(4000)}, {skewed(200)}, {MINUTES_AGO}, i % 9000 {ROWS}""",
    "calcom": f"""
        CREATE TYPE "BookingStatus" AS ENUM ('cancelled', 'accepted', 'pending');
        CREATE TABLE "Booking" (id int PRIMARY KEY, "userId" int, "startTime" timestamp(3) NOT NULL,
            "endTime" timestamp(3) NOT NULL, status "BookingStatus" NOT NULL, title text NOT NULL);
        INSERT INTO "Booking" SELECT i, {uniform(500)}, at, at + interval '30 minutes',
            CASE WHEN i % 10 = 0 THEN 'cancelled' ELSE 'accepted' END::"BookingStatus", 'call'
        FROM (SELECT i, timestamp '2024-01-01' + (i + {uniform(500)}) * interval '10 minutes' AS at {ROWS}) AS times""",
}


@dataclass(frozen=True)
class Case:
    schema: str
    index: str
    definition: str
    statement: str


CASES = [
    Case(
        "mastodon",
        "index_accounts_on_username_and_domain_lower",
        "accounts (lower(username::text), lower(domain::text))",
        """SELECT "accounts".* FROM "accounts" WHERE LOWER("accounts"."username") = LOWER('User1234')
           AND LOWER("accounts"."domain") = LOWER('Host237.example') ORDER BY "accounts"."id" ASC LIMIT 1""",
    ),
    Case(
        "mastodon",
        "index_statuses_20190820",
        "statuses (account_id, id DESC, visibility, updated_at) WHERE deleted_at IS NULL",
        """SELECT "statuses"."id", "statuses"."updated_at" FROM "statuses" WHERE "statuses"."account_id" = 300
           AND "statuses"."visibility" IN (0, 1) AND "statuses"."deleted_at" IS NULL
           ORDER BY "statuses"."id" DESC LIMIT 20""",
    ),
    Case(
        "mastodon",
        "index_statuses_on_in_reply_to_id",
        "statuses (in_reply_to_id)",
        "SELECT id, text FROM statuses WHERE in_reply_to_id = ANY ('{11,502,7003,12004,30005,41006,77007,90008}')",
    ),
    Case(
        "mastodon",
        "index_statuses_tags_on_tag_id_and_status_id",
        "statuses_tags (tag_id, status_id)",
        """SELECT statuses.id, statuses.text FROM statuses
           JOIN statuses_tags ON statuses_tags.status_id = statuses.id JOIN tags ON tags.id = statuses_tags.tag_id
           WHERE tags.name = 'tag1500' ORDER BY statuses.id DESC LIMIT 20""",
    ),
    Case(
        "miniflux",
        "entries_user_status_changed_idx",
        "entries (user_id, status, changed_at)",
        """SELECT e.id, e.changed_at, f.title FROM entries e LEFT JOIN feeds f ON f.id = e.feed_id
           WHERE e.user_id = 7 AND e.status = 'read' ORDER BY e.changed_at DESC LIMIT 25 OFFSET 0""",
    ),
    Case(
        "miniflux",
        "entries_share_code_idx",
        "entries (share_code) WHERE share_code <> ''",
        "SELECT id, feed_id FROM entries WHERE share_code = 'cee631121c2e'",
    ),
    Case("miniflux", "entries_feed_idx", "entries (feed_id)", "DELETE FROM feeds WHERE id = 77 AND user_id = 78"),
    Case(
        "powerdns",
        "nametype_index",
        "records (name, type)",
        """SELECT content, type, domain_id, disabled::int, name FROM records
           WHERE disabled = false AND type = 'AAAA' AND name = 'h4711.example'""",
    ),
    Case(
        "powerdns",
        "recordorder",
        "records (domain_id, ordername text_pattern_ops)",
        """SELECT ordername, name FROM records WHERE disabled = false AND ordername ~<=~ 'h2' AND domain_id = 42
           AND ordername IS NOT NULL ORDER BY 1 USING ~>~ LIMIT 1""",
    ),
    Case(
        "synapse",
        "events_order_room",
        "events (room_id, topological_ordering, stream_ordering)",
        """SELECT event_id, topological_ordering, stream_ordering FROM events WHERE outlier = false AND room_id = '!r20'
           AND (8000, 80000) > (topological_ordering, stream_ordering)
           ORDER BY topological_ordering DESC, stream_ordering DESC LIMIT 20""",
    ),
    Case(
        "synapse",
        "event_push_actions_highlights_index",
        "event_push_actions (user_id, room_id, topological_ordering, stream_ordering) WHERE highlight = 1",
        """SELECT COUNT(*), thread_id FROM event_push_actions
           WHERE user_id = '@u5' AND room_id = '!r3' AND stream_ordering > 20000 AND highlight = 1
           GROUP BY thread_id""",
    ),
    Case(
        "synapse",
        "user_ips_last_seen_only",
        "user_ips (last_seen)",
        """DELETE FROM user_ips WHERE last_seen IN (
               SELECT last_seen FROM user_ips WHERE last_seen <= 1700000060000 ORDER BY last_seen ASC LIMIT 5000)""",
    ),
    Case(
        "synapse",
        "local_media_repository_url_idx",
        "local_media_repository (created_ts) WHERE url_cache IS NOT NULL",
        """SELECT media_id FROM local_media_repository WHERE created_ts < 1700005000000 AND url_cache IS NOT NULL
           ORDER BY created_ts ASC LIMIT 500""",
    ),
    Case(
        "trac",
        "ticket_change_time_idx",
        "ticket_change (time)",
        """SELECT t.id, tc.time, tc.author, t.summary, tc.field FROM ticket_change tc
           INNER JOIN ticket t ON t.id = tc.ticket AND tc.time >= 90000000000 AND tc.time <= 90300000000
           ORDER BY tc.time, tc.ticket""",
    ),
    Case(
        "roundcube",
        "session_changed_idx",
        "session (changed)",
        """DELETE FROM "session" WHERE "changed" < now() - interval '99960 minutes'""",
    ),
    Case("roundcube", "cache_expires_idx", "cache (expires)", """DELETE FROM "cache" WHERE "expires" < now()"""),
    Case(
        "mediawiki",
        "rev_page_timestamp",
        "revision (rev_page, rev_timestamp)",
        """SELECT /* HistoryPager */ rev_id, rev_timestamp, rev_len FROM revision JOIN page ON page_id = rev_page
           WHERE page_namespace = 0 AND page_title = 'Page_120' ORDER BY rev_timestamp DESC LIMIT 51""",
    ),
    Case(
        "mediawiki",
        "rev_actor_timestamp",
        "revision (rev_actor, rev_timestamp, rev_id)",
        "SELECT MAX(rev_timestamp) FROM revision WHERE rev_actor = 31",
    ),
    Case(
        "calcom",
        '"Booking_startTime_endTime_status_idx"',
        '"Booking" ("startTime", "endTime", status)',
        """SELECT "calcom"."Booking"."id", "calcom"."Booking"."title" FROM "calcom"."Booking"
           WHERE "calcom"."Booking"."startTime" >= '2025-03-01' AND "calcom"."Booking"."startTime" < '2025-03-02'
           AND "calcom"."Booking"."status" = CAST('accepted'::text AS "calcom"."BookingStatus") OFFSET 0""",
    ),
    Case(
        "calcom",
        '"Booking_userId_endTime_idx"',
        '"Booking" ("userId", "endTime")',
        """UPDATE "calcom"."Booking" SET "status" = 'cancelled' WHERE "userId" = 17 AND "endTime" > '2025-11-01'""",
    ),
]
