//! Tests of the analysis of SQL that need no PostgreSQL.

mod dblink;
mod lexer;
