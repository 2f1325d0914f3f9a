package postgres

// TypeOfColumn is a subquery for LATERAL that describes the type of the column a, a row of pg_attribute, through all its domains:
//
//	base           the type that is no domain
//	domains        the OIDs of the domains
//	modifier       such as the length
//	not_null       the column or a domain refuses NULL
//	default_value  in SQL; null: there is none
//	literal        the same, if it is a literal other than NULL
const TypeOfColumn = `(with recursive chain(type, modifier, not_null, domains) as (
			select a.atttypid, a.atttypmod, a.attnotnull, '{}'::oid[]
			union all select d.typbasetype, greatest(modifier, d.typtypmod), not_null or d.typnotnull, domains || d.oid
			from chain, lateral (select * from pg_catalog.pg_type where oid = chain.type and typtype = 'd' offset 0) d)
		select type as base, domains, modifier, not_null, default_value,
			case when default_value ~ '^[(]*([''0-9-]|true$|false$)' then default_value end as literal
		from chain, coalesce((select pg_catalog.pg_get_expr(adbin, 0) from pg_catalog.pg_attrdef where adrelid = a.attrelid and adnum = a.attnum and a.attgenerated = ''),
			(select pg_catalog.pg_get_expr(typdefaultbin, 0) from pg_catalog.pg_type where oid = a.atttypid)) as default_value
		order by cardinality(domains) desc limit 1)`
