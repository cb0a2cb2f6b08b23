import{a as V}from"./chunk-7OXTURAC.js";import{a as F,b as J,d as M}from"./chunk-JUMC6J33.js";import"./chunk-DHDIWDSY.js";import{a as G}from"./chunk-HQLTI5BB.js";import{a as A,b as q,c as Q}from"./chunk-RTTABCWG.js";import"./chunk-SYABCFRB.js";import{a as H}from"./chunk-USDPIVWY.js";import{d as z,j as W}from"./chunk-IRZQ3DHD.js";import"./chunk-5GBW5MFL.js";import{a as b,c as g}from"./chunk-OGZMP3GU.js";import{b as j}from"./chunk-GD25T6YL.js";import{b as x}from"./chunk-VZLARAAE.js";import{c as I}from"./chunk-FAR4ZSTI.js";import{a as U}from"./chunk-56F552TS.js";import{A as o,B as L,H as O,K as N,L as $,N as T,P as E,a as S,d as h,s as D,t as B,x as u}from"./chunk-JVTREML7.js";function P(e){let{username:n,password:t,hostname:r,port:s,pathname:a,searchParams:i}=new URL(e.replace(/^\w+:/,"http:")),[p,l,d]=[n,t,a.slice(1)].map(decodeURIComponent),[c,w]=["options","sslmode"].map(y=>i.get(y)??void 0);return{uri:e,user:p,password:l,host:r,port:s||"5432",database:d,options:c,sslmode:w}}var C=e=>e===A?e:encodeURIComponent(e),m=e=>JSON.stringify(e),v=e=>`'${e.replace(/[\\']/g,"\\$&")}'`,oe=e=>/[;'"=\s]/.test(e)?`'${e.replaceAll("'","''")}'`:e,_=(...e)=>e.filter(n=>typeof n=="string").join(`
`),k={id:"env",name:".env",code:({uri:e})=>`DATABASE_URL="${e}"`},R=[{id:"url",name:"URL",code:({uri:e})=>e},{id:"psql",name:"psql",code:({uri:e})=>`psql '${e.replaceAll("'","'\\''")}'`},k,{id:"node",name:"Node.js",install:"npm install pg",readsEnv:!0,code:()=>`import pg from "pg";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
const { rows } = await pool.query("SELECT now()");
console.log(rows[0].now);
await pool.end();`},{id:"python",name:"Python",install:'pip install "psycopg[binary]"',readsEnv:!0,code:()=>`import os
import psycopg

with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
    print(connection.execute("SELECT now()").fetchone()[0])`},{id:"go",name:"Go",install:"go get github.com/jackc/pgx/v5",readsEnv:!0,code:()=>`package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

func main() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()
	var now time.Time
	if err := pool.QueryRow(ctx, "SELECT now()").Scan(&now); err != nil {
		log.Fatal(err)
	}
	fmt.Println(now)
}`},{id:"rust",name:"Rust",install:"cargo add tokio --features full && cargo add sqlx --features runtime-tokio,tls-rustls,postgres",readsEnv:!0,code:()=>`#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let pool = sqlx::PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    let now: String = sqlx::query_scalar("SELECT now()::text").fetch_one(&pool).await?;
    println!("{now}");
    Ok(())
}`},{id:"jdbc",name:"JDBC",code:({host:e,port:n,database:t,user:r,password:s,options:a,sslmode:i})=>{let p=[`user=${C(r)}`,s&&`password=${C(s)}`,a&&`options=${C(a)}`,i&&`sslmode=${i}`];return`jdbc:postgresql://${e}:${n}/${C(t)}?${p.filter(Boolean).join("&")}`}},{id:"dotnet",name:".NET",install:"dotnet add package Npgsql",code:({host:e,port:n,database:t,user:r,password:s,options:a,sslmode:i})=>{let p={Host:e,Port:n,Database:t,Username:r,Password:s||void 0,Options:a,"SSL Mode":i?.replace("-","")},l=Object.entries(p).flatMap(([d,c])=>c===void 0?[]:`${d}=${oe(c)}`);return`using Npgsql;

await using var source = NpgsqlDataSource.Create(${m(l.join(";"))});
await using var command = source.CreateCommand("SELECT now()");
Console.WriteLine(await command.ExecuteScalarAsync());`}},{id:"php",name:"PHP",code:({host:e,port:n,database:t,user:r,password:s,options:a,sslmode:i})=>{let p=[`host=${e}`,`port=${n}`,`dbname=${v(t)}`,a&&`options=${v(a)}`,i&&`sslmode=${i}`];return _("<?php","$pdo = new PDO(",`    ${v(`pgsql:${p.filter(Boolean).join(";")}`)},`,`    ${v(r)},`,s!==""&&`    ${v(s)},`,");","echo $pdo->query('SELECT now()')->fetchColumn();")}},{id:"ruby",name:"Ruby",install:"gem install pg",readsEnv:!0,code:()=>`require "pg"

connection = PG.connect(ENV.fetch("DATABASE_URL"))
puts connection.exec("SELECT now()").getvalue(0, 0)`},{id:"prisma",name:"Prisma",install:"npm install prisma @prisma/client @prisma/adapter-pg dotenv",readsEnv:!0,code:()=>`// prisma.config.ts
import "dotenv/config";
import { defineConfig, env } from "prisma/config";

export default defineConfig({
  schema: "prisma/schema.prisma",
  datasource: { url: env("DATABASE_URL") },
});

// where it is used
import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "./generated/prisma/client";

const adapter = new PrismaPg({ connectionString: process.env.DATABASE_URL });
export const prisma = new PrismaClient({ adapter });`},{id:"drizzle",name:"Drizzle",install:"npm install drizzle-orm pg",readsEnv:!0,code:()=>`import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";

const db = drizzle(process.env.DATABASE_URL!);
console.log((await db.execute(sql\`SELECT now()\`)).rows);`},{id:"django",name:"Django",install:'pip install "psycopg[binary]"',code:({host:e,port:n,database:t,user:r,password:s,options:a,sslmode:i})=>_("# settings.py","DATABASES = {",'    "default": {','        "ENGINE": "django.db.backends.postgresql",',`        "HOST": ${m(e)},`,`        "PORT": ${m(n)},`,`        "NAME": ${m(t)},`,`        "USER": ${m(r)},`,s!==""&&`        "PASSWORD": ${m(s)},`,(a||i)&&`        "OPTIONS": ${JSON.stringify({options:a,sslmode:i})},`,"    }","}")},{id:"rails",name:"Rails",install:"bundle add pg",code:({host:e,port:n,database:t,user:r,password:s,options:a,sslmode:i})=>_("# config/database.yml","production:","  adapter: postgresql",`  host: ${m(e)}`,`  port: ${n}`,`  database: ${m(t)}`,`  username: ${m(r)}`,s!==""&&`  password: ${m(s)}`,a&&`  options: ${m(a)}`,i&&`  sslmode: ${i}`)}];function Y({uri:e}){let n=b.value.query.get("for"),t=R.find(s=>s.id===n)??R[0],r=P(e);return o("section",{children:o(G,{label:"Language or tool",tabs:R,shown:t.id,show:s=>g("for",s),children:o("div",{class:"snippet",children:[t.install&&o(q,{text:t.install,name:"Install"}),o(K,{template:t,connection:r},t.id),t.readsEnv&&o(K,{template:k,connection:r})]})})})}function K({template:{name:e,code:n},connection:t}){let r={...t,password:t.password&&A,uri:Q(t.uri)};return o(q,{text:n(t),covered:n(r),name:e})}function X({project:e,endpoint:n,wanted:t}){let[r,s]=h(!1),[a,i]=h();return o("section",{class:"stack connect-test","aria-live":"polite",children:[o("div",{class:"row",children:[o("button",{class:"button",disabled:r,onClick:async()=>{s(!0),i(await te(e,n,t)),s(!1),E(u`/ogel/v1/projects/${e}`)},children:r?"Testing…":"Test connection"}),o("span",{class:"muted",children:a?.text??"Runs SELECT 1. Wakes the compute if it is suspended."})]}),a?.problem&&o(N,{what:"The database did not answer",problem:a.problem})]})}async function te(e,n,t){let s=(await D(u`/ogel/v1/projects/${e}/why`)).value?.find(w=>w.endpoint===n)?.is_awake===!1,a=performance.now(),{value:i,problem:p}=await F(e,t);if(p)return{problem:p};let l=await ne(i.session),d=performance.now()-a;if(M(i.session),l)return{problem:l};let c=s?"The compute was woken for this test.":"The compute was already running.";return{text:`PostgreSQL ${i.server_version} answered after ${O(d)}. ${c}`}}async function ne(e){let n=0;for await(let t of J(e,"SELECT 1")){if("problem"in t)return t.problem;if("error"in t)return{status:0,code:t.error.code,message:t.error.message};if("lost"in t)return{status:0,code:"",message:t.lost};"complete"in t&&(n=t.complete.rows)}return n===1?void 0:{status:0,code:"",message:"the answer to SELECT 1 was cut off: try again"}}function se({project:e}){return o("div",{class:"stack",children:[o("h1",{children:"Connect"}),o(V,{project:e,children:n=>o(re,{project:e,branch:n},e)})]})}function Z(e,n,t){let r=b.value.query.get(e);return n.find(s=>t(s)===r)??n[0]}function re({project:e,branch:n}){let t=u`/api/v2/projects/${e}/branches/${n.id}`,r=T(`${t}/databases`),s=T(`${t}/roles`);return o($,{got:r,what:"The databases",children:({databases:a})=>o($,{got:s,what:"The roles",children:({roles:i})=>{let p=Z("database",a,c=>c.name),l=i.find(c=>c.name===p?.owner_name),d=Z("role",l?[l,...i.filter(c=>c!==l)]:i,c=>c.name);return o(S,{children:[o("div",{class:"connect-choice",children:[o(x,{label:"Database",value:p?.name??"",options:a.map(c=>c.name),onChange:c=>g("database",c)}),o(x,{label:"Role",value:d?.name??"",options:i.map(c=>c.name),onChange:c=>g("role",c)})]}),p&&d?o(ce,{project:e,branch:n,database:p.name,role:d.name}):o(L,{title:"This branch cannot accept connections yet",children:"It needs a database and a role."})]})}})})}var ae=[{value:!1,name:"Direct"},{value:!0,name:"Pooled"}];function ie({isPooled:e}){return o("div",{class:"connect-way",children:[o(H,{label:"Address",options:ae,value:e,onChange:n=>g("pooled",n?"1":"")}),o("p",{class:"muted",children:e?"Through the proxy, with a password: thousands of clients share a few connections, and SQL can come over HTTP.":"The branch's own port: PostgreSQL itself, for programs on its machine. It asks for no password, unless OGEL_AUTH was set."})]})}function ce({project:e,branch:n,database:t,role:r}){let s=I(e),a=s===!0&&b.value.query.has("pooled"),i=u`/api/v2/projects/${e}/connection_uri?branch_id=${n.id}&database_name=${t}&role_name=${r}&optional_password=true`,p=s===void 0?void 0:i+(a?"&pooled=true":""),l=T(p),[d,c]=h(!1),w=async()=>{let{problem:f}=await B(u`/api/v2/projects/${e}/branches/${n.id}/roles/${r}/reset_password`);if(f)return f;U(`${r} has a new password`),E(u`/api/v2/projects/${e}/connection_uri`)},y=o("button",{class:"button",onClick:()=>c(!0),...W(z("write")),children:"Set new password"}),ee=n.endpoints.find(f=>!f.is_read_only)?.id;return o(S,{children:[s&&o(ie,{isPooled:a}),l.problem?.code==="PASSWORD_UNKNOWN"?o(L,{title:s?`No password of ${r} is known`:`${r} has no password`,action:y,children:s?"The proxy requires a password. Direct connections are not affected.":"The proxy requires one."}):o($,{got:l,what:"The connection string",children:({uri:f})=>o(S,{children:[o(Y,{uri:f}),(!s||a)&&!P(f).password&&o("p",{class:"muted",children:"The password of this role is not stored, because it was imported or set with SQL. Add the existing password, or set a new one."}),o("div",{class:"connect-foot",children:[o(X,{project:e,endpoint:ee,wanted:{branch:n.id,database:t,role:r}},p),(!s||a)&&y]})]})}),d&&o(j,{title:"Set a new password?",action:"Set new password",run:w,close:()=>c(!1),children:o("p",{children:["Programs that connect as ",o("strong",{children:r}),s&&" through the proxy"," must use the new password. Open connections are not closed."]})})]})}export{se as default};
