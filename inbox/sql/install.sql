-- The inbox of outbox-relay, for consumers in any language. See docs/inbox.md.
--
-- This file is put together from the files in the folder sql. It is one statement. Run it as a role that may create tables.
-- It keeps the rows of existing tables. If this version or a newer one is installed, it creates nothing, and needs no privilege to do so.
--
-- It installs beside the table inbox if the search path has one, and otherwise in the current schema. For another schema, first run
--
--     set inbox.schema = 'consumers';
--
-- The functions take the headers of a message as bytes, with a line "Name: value" for each. Text or JSON would refuse some bytes, or
-- replace them, and two ids could then look the same.

-- +goose Up
-- +goose StatementBegin
do $install$
declare
    -- Raise this with each change. Libraries of earlier versions must keep working, so add functions and don't change their results.
    this_version constant int := 2;
    table_names constant text[] :=
        '{inbox, dead_letters, inbox_leases, inbox_durables, inbox_subjects, inbox_announcements, inbox_places, inbox_pruning,
            inbox_failures, inbox_marks}';
    callers_path constant text := current_setting('search_path');
    target_schema name;
    installed_version int;
    consumer_roles text;
    conflicting_table regclass;
    api_grant record;
begin
    perform pg_advisory_xact_lock(hashtext('outbox-relay inbox'));
    target_schema := coalesce(
        nullif(current_setting('inbox.schema', true), ''),
        (select nspname from pg_class join pg_namespace as n on n.oid = relnamespace where relname = 'inbox' and pg_table_is_visible(pg_class.oid)),
        current_schema());
    if not exists (select from pg_namespace where nspname = target_schema) then
        execute 'create schema ' || quote_ident(target_schema);
    end if;
    -- The functions keep this path, so the path of their caller doesn't matter. That takes time at each call, so internal functions that
    -- run for every event rely on their caller's path.
    perform set_config('search_path', quote_ident(target_schema) || ', pg_temp', true);

<<definitions>>
begin
    if to_regprocedure('inbox_version()') is not null then
        installed_version := inbox_version();
    end if;
    if installed_version > this_version or installed_version = this_version
        and not exists (select from unnest(table_names) as name where to_regclass(name) is null)
        -- The path differs after the schema was renamed.
        and (select proconfig from pg_proc where oid = to_regprocedure('inbox_claim_all(text, bytea[])'))
            = array['search_path=' || current_setting('search_path')]
    then
        exit definitions;
    end if;

    if array(select attname::text from pg_attribute where attrelid = to_regclass('inbox') and attname in ('consumer', 'source', 'event_id') order by 1)
        = '{consumer, event_id}'
    then
        raise using errcode = 'duplicate_table', message = 'the table ' || quote_ident(target_schema) || '.inbox has no column source: '
            || 'if it is the inbox of outbox-relay 0.1 to 0.4, migrate it with add_source.sql, as docs/inbox.md says; '
            || 'otherwise install the inbox in a schema of its own, with the option Schema of the library, or set inbox.schema';
    end if;
    select existing into conflicting_table from unnest(array[to_regclass('inbox'), to_regclass('dead_letters')]) as existing
    where existing is not null
        and (select count(*) from pg_attribute where attrelid = existing and attname in ('consumer', 'source', 'event_id', 'version')) < 4;
    if found then
        raise using errcode = 'duplicate_table', message = 'the table ' || quote_ident(target_schema) || '.' || conflicting_table
            || ' has other columns than the inbox needs: '
            || 'install the inbox in a schema of its own, with the option Schema of the library, or set inbox.schema';
    end if;

    -- include tables.sql

    -- include subjects.sql

    -- include keys.sql

    -- include transactions.sql

    -- include instances.sql

    -- include places.sql

    -- include holds.sql

    -- include marks.sql

    -- include claims.sql

    -- include dead_letters.sql

    -- include retries.sql

    -- include failures.sql

    -- include durables.sql

    -- include filters.sql

    -- include health.sql

    -- include plan.sql

    -- include prune.sql

    -- include adapters.sql

    -- include client_check.sql

    -- include client_attempt.sql

    execute 'create or replace function inbox_version() returns int language sql stable as ' || quote_literal('select ' || this_version);
end definitions;

    -- Revoke the default grants of roles that no consumer uses.
    -- Default privileges can give every new table to the roles of an HTTP API, such as Supabase's anon. No login role inherits those.
    -- Login roles that have the owner's privileges anyway don't count. Only the owner can take the grants back.
    for api_grant in
        select string_agg(distinct c.oid::regclass::text, ', ') as relations, r.oid::regrole as role
        from pg_class as c, aclexplode(relacl) as acl, pg_roles as r
        where c.oid in (select to_regclass(name) from unnest(table_names || '{dead_letters_id_seq}') as name)
            and pg_has_role(relowner, 'usage') and r.oid = acl.grantee and r.oid <> relowner and not r.rolcanlogin
            and exists (select from pg_default_acl, aclexplode(defaclacl) as by_default
                where defaclobjtype in ('r', 'S') and defaclnamespace in (0, relnamespace)
                    and pg_has_role(defaclrole, relowner, 'member') and by_default.grantee = r.oid)
            and not exists (select from pg_db_role_setting where 'role=' || r.rolname = any (setconfig))
            and not exists (select from pg_roles as login
                where login.rolcanlogin and pg_has_role(login.oid, r.oid, 'usage') and not pg_has_role(login.oid, relowner, 'usage'))
        group by r.oid
    loop
        execute 'revoke all on ' || api_grant.relations || ' from ' || api_grant.role || ' cascade';
        raise warning using message = 'role ' || api_grant.role || ' loses its privileges on ' || api_grant.relations
            || ', since no login role inherits it: if a consumer uses that role, see docs/privileges.md#a-consumer';
    end loop;
    perform set_config('search_path', callers_path, true);
end
$install$;
-- +goose StatementEnd
