import{a as G,b as H,d as V}from"./chunk-OKPA7K62.js";import{a as Q}from"./chunk-53PGB7UO.js";import"./chunk-637CSBCY.js";import{a as W}from"./chunk-BDII2UKC.js";import{a as I}from"./chunk-KUSKGUER.js";import{a as b,c as g}from"./chunk-5XVYWBLY.js";import{a as A,b as x,c as z}from"./chunk-SZ7PJFMZ.js";import"./chunk-3BDSNOTA.js";import{b as N}from"./chunk-GVIYGBN2.js";import{b as L}from"./chunk-GNZNA42Y.js";import{c as j}from"./chunk-ZXYLGVMM.js";import{a as U}from"./chunk-AOXWOFUL.js";import{F as B,I as O,J as $,L as E,N as T,a as S,d as h,r as _,s as D,w as u,y as n,z as R}from"./chunk-C76BGNPG.js";function F(e){let{username:o,password:t,hostname:r,port:s,pathname:a,searchParams:i}=new URL(e.replace(/^\w+:/,"http:")),[p,l,d]=[o,t,a.slice(1)].map(decodeURIComponent),[c,w]=["options","sslmode"].map(y=>i.get(y)??void 0);return{uri:e,user:p,password:l,host:r,port:s||"5432",database:d,options:c,sslmode:w}}var C=e=>e===A?e:encodeURIComponent(e),m=e=>JSON.stringify(e),v=e=>`'${e.replace(/[\\']/g,"\\$&")}'`,Z=e=>/[;'"=\s]/.test(e)?`'${e.replaceAll("'","''")}'`:e,k=(...e)=>e.filter(o=>typeof o=="string").join(`
`),q={id:"env",name:".env",code:({uri:e})=>`DATABASE_URL="${e}"`},P=[{id:"url",name:"URL",code:({uri:e})=>e},{id:"psql",name:"psql",code:({uri:e})=>`psql '${e.replaceAll("'","'\\''")}'`},q,{id:"node",name:"Node.js",install:"npm install pg",readsEnv:!0,code:()=>`import pg from "pg";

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
}`},{id:"jdbc",name:"JDBC",code:({host:e,port:o,database:t,user:r,password:s,options:a,sslmode:i})=>{let p=[`user=${C(r)}`,s&&`password=${C(s)}`,a&&`options=${C(a)}`,i&&`sslmode=${i}`];return`jdbc:postgresql://${e}:${o}/${C(t)}?${p.filter(Boolean).join("&")}`}},{id:"dotnet",name:".NET",install:"dotnet add package Npgsql",code:({host:e,port:o,database:t,user:r,password:s,options:a,sslmode:i})=>{let p={Host:e,Port:o,Database:t,Username:r,Password:s||void 0,Options:a,"SSL Mode":i?.replace("-","")},l=Object.entries(p).flatMap(([d,c])=>c===void 0?[]:`${d}=${Z(c)}`);return`using Npgsql;

await using var source = NpgsqlDataSource.Create(${m(l.join(";"))});
await using var command = source.CreateCommand("SELECT now()");
Console.WriteLine(await command.ExecuteScalarAsync());`}},{id:"php",name:"PHP",code:({host:e,port:o,database:t,user:r,password:s,options:a,sslmode:i})=>{let p=[`host=${e}`,`port=${o}`,`dbname=${v(t)}`,a&&`options=${v(a)}`,i&&`sslmode=${i}`];return k("<?php","$pdo = new PDO(",`    ${v(`pgsql:${p.filter(Boolean).join(";")}`)},`,`    ${v(r)},`,s!==""&&`    ${v(s)},`,");","echo $pdo->query('SELECT now()')->fetchColumn();")}},{id:"ruby",name:"Ruby",install:"gem install pg",readsEnv:!0,code:()=>`require "pg"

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
console.log((await db.execute(sql\`SELECT now()\`)).rows);`},{id:"django",name:"Django",install:'pip install "psycopg[binary]"',code:({host:e,port:o,database:t,user:r,password:s,options:a,sslmode:i})=>k("# settings.py","DATABASES = {",'    "default": {','        "ENGINE": "django.db.backends.postgresql",',`        "HOST": ${m(e)},`,`        "PORT": ${m(o)},`,`        "NAME": ${m(t)},`,`        "USER": ${m(r)},`,s!==""&&`        "PASSWORD": ${m(s)},`,(a||i)&&`        "OPTIONS": ${JSON.stringify({options:a,sslmode:i})},`,"    }","}")},{id:"rails",name:"Rails",install:"bundle add pg",code:({host:e,port:o,database:t,user:r,password:s,options:a,sslmode:i})=>k("# config/database.yml","production:","  adapter: postgresql",`  host: ${m(e)}`,`  port: ${o}`,`  database: ${m(t)}`,`  username: ${m(r)}`,s!==""&&`  password: ${m(s)}`,a&&`  options: ${m(a)}`,i&&`  sslmode: ${i}`)}];function M({uri:e}){let o=b.value.query.get("for"),t=P.find(s=>s.id===o)??P[0],r=F(e);return n("section",{children:n(W,{label:"Language or tool",tabs:P,shown:t.id,show:s=>g("for",s),children:n("div",{class:"snippet",children:[t.install&&n(x,{text:t.install,name:"Install"}),n(J,{template:t,connection:r},t.id),t.readsEnv&&n(J,{template:q,connection:r})]})})})}function J({template:{name:e,code:o},connection:t}){let r={...t,password:t.password&&A,uri:z(t.uri)};return n(x,{text:o(t),covered:o(r),name:e})}function K({project:e,endpoint:o,wanted:t}){let[r,s]=h(!1),[a,i]=h();return n("section",{class:"stack connect-test","aria-live":"polite",children:[n("div",{class:"row",children:[n("button",{class:"button",disabled:r,onClick:async()=>{s(!0),i(await ee(e,o,t)),s(!1),T(u`/ogel/v1/projects/${e}`)},children:r?"Testing…":"Test connection"}),n("span",{class:"muted",children:a?.text??"Runs SELECT 1. Wakes the compute if it is suspended."})]}),a?.problem&&n(O,{what:"The database did not answer",problem:a.problem})]})}async function ee(e,o,t){let s=(await _(u`/ogel/v1/projects/${e}/why`)).value?.find(w=>w.endpoint===o)?.is_awake===!1,a=performance.now(),{value:i,problem:p}=await G(e,t);if(p)return{problem:p};let l=await te(i.session),d=performance.now()-a;if(V(i.session),l)return{problem:l};let c=s?"The compute was woken for this test.":"The compute was already running.";return{text:`PostgreSQL ${i.server_version} answered after ${B(d)}. ${c}`}}async function te(e){let o=0;for await(let t of H(e,"SELECT 1")){if("problem"in t)return t.problem;if("error"in t)return{status:0,code:t.error.code,message:t.error.message};if("lost"in t)return{status:0,code:"",message:t.lost};"complete"in t&&(o=t.complete.rows)}return o===1?void 0:{status:0,code:"",message:"the answer to SELECT 1 was cut off: try again"}}function ne({project:e}){return n("div",{class:"stack",children:[n("h1",{children:"Connect"}),n(Q,{project:e,children:o=>n(oe,{project:e,branch:o},e)})]})}function Y(e,o,t){let r=b.value.query.get(e);return o.find(s=>t(s)===r)??o[0]}function oe({project:e,branch:o}){let t=u`/api/v2/projects/${e}/branches/${o.id}`,r=E(`${t}/databases`),s=E(`${t}/roles`);return n($,{got:r,what:"The databases",children:({databases:a})=>n($,{got:s,what:"The roles",children:({roles:i})=>{let p=Y("database",a,c=>c.name),l=i.find(c=>c.name===p?.owner_name),d=Y("role",l?[l,...i.filter(c=>c!==l)]:i,c=>c.name);return n(S,{children:[n("div",{class:"connect-choice",children:[n(L,{label:"Database",value:p?.name??"",options:a.map(c=>c.name),onChange:c=>g("database",c)}),n(L,{label:"Role",value:d?.name??"",options:i.map(c=>c.name),onChange:c=>g("role",c)})]}),p&&d?n(ae,{project:e,branch:o,database:p.name,role:d.name}):n(R,{title:"This branch cannot accept connections yet",children:"It needs a database and a role."})]})}})})}var se=[{value:!1,name:"Direct"},{value:!0,name:"Pooled"}];function re({isPooled:e}){return n("div",{class:"connect-way",children:[n(I,{label:"Address",options:se,value:e,onChange:o=>g("pooled",o?"1":"")}),n("p",{class:"muted",children:e?"Through the proxy, with a password: thousands of clients share a few connections, and SQL can come over HTTP.":"The branch's own port: PostgreSQL itself, for programs on its machine. It asks for no password, unless OGEL_AUTH was set."})]})}function ae({project:e,branch:o,database:t,role:r}){let s=j(e),a=s===!0&&b.value.query.has("pooled"),i=u`/api/v2/projects/${e}/connection_uri?branch_id=${o.id}&database_name=${t}&role_name=${r}`,p=s===void 0?void 0:i+(a?"&pooled=true":""),l=E(p),[d,c]=h(!1),w=async()=>{let{problem:f}=await D(u`/api/v2/projects/${e}/branches/${o.id}/roles/${r}/reset_password`);if(f)return f;U(`${r} has a new password`),T(u`/api/v2/projects/${e}/connection_uri`)},y=n("button",{class:"button",onClick:()=>c(!0),children:"Set new password"}),X=o.endpoints.find(f=>!f.is_read_only)?.id;return n(S,{children:[s&&n(re,{isPooled:a}),l.problem?.code==="PASSWORD_UNKNOWN"?n(R,{title:s?`No password of ${r} is known`:`Only ${r} knows its password`,action:y,children:s?"The proxy requires a password. Direct connections are not affected.":"It was set by SQL. Use the one that you have, or set a new one."}):n($,{got:l,what:"The connection string",children:({uri:f})=>n(S,{children:[n(M,{uri:f}),n("div",{class:"connect-foot",children:[n(K,{project:e,endpoint:X,wanted:{branch:o.id,database:t,role:r}},p),(!s||a)&&y]})]})}),d&&n(N,{title:"Set a new password?",action:"Set new password",run:w,close:()=>c(!1),children:n("p",{children:["Programs that connect as ",n("strong",{children:r}),s&&" through the proxy"," must use the new password. Open connections are not closed."]})})]})}export{ne as default};
