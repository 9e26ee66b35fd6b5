-- A move home waits up to five seconds for a write lock to be released: the work must outlast that.
create table words (number integer primary key, word text, part integer);
with recursive n(i) as (select 1 union all select i + 1 from n where i < 1000000)
insert into words select i, hex(i * 7919 % 1000003), i % 977 from n;
create index by_word on words (word);
create table pairs as select a.number as first, b.number as second from words a join words b on a.word = hex(b.part * 7919 % 1000003);
select count(*), sum(first), sum(second) from pairs;
select part, count(*), max(word) from words group by part order by 3 desc limit 5;
create table sums as with recursive n(i) as (select 1 union all select i + 1 from n where i < 60)
select i, (select sum(length(word) * (part + i) % 7) from words) as total from n;
select sum(total) from sums;
