import { DataTypes, Sequelize } from 'sequelize'

export const sequelize = new Sequelize(process.env.DATABASE_URL!, { logging: false })

sequelize.define('order', {
  id: { type: DataTypes.INTEGER, primaryKey: true },
  // NEXT note: DataTypes.TEXT,
}, { timestamps: false })
